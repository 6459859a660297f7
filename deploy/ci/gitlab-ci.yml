# A spot check as a job of a scheduled pipeline. Include this file from .gitlab-ci.yml in the repository that has your regions.toml.
# Create the variables that regions.toml names with `secret_env` as masked CI/CD variables.
canary:
  image:
    name: registry.example.com/canary:0.8.0
    entrypoint: [""]
  rules:
    - if: $CI_PIPELINE_SOURCE == "schedule"
    - if: $CI_PIPELINE_SOURCE == "web"
  resource_group: canary            # two checks at once would use the same users
  timeout: 5 minutes
  script:
    - canary check --config regions.toml --junit canary.xml --journal canary.sqlite
  artifacts:
    when: always
    paths: [canary.sqlite]          # for `canary trace --last-failed --journal canary.sqlite`
    reports:
      junit: canary.xml
