# Deploys a build with rollout.sh. Create US_EAST_SECRET as a masked CI/CD variable.
rollout:
  image: python:3.15-bookworm
  rules:
    - if: $NEW && $OLD              # start a pipeline with these two variables
  resource_group: rollout           # two gates at once would use the same chat users
  script:
    - pip install git+URL_OF_THIS_REPOSITORY
    - sh rollout.sh "$NEW" "$OLD" us-east-1 us-east-2 us-east-3
  artifacts:
    when: always
    reports:
      junit: gate-*.xml
