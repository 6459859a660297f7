# A spot check as a scheduled job. Copy this file to .github/workflows/canary.yml in the repository that has your regions.toml.
# Create the variables that regions.toml names with `secret_env` as secrets of the repository.
name: canary
on:
  schedule:
    - cron: "7,22,37,52 * * * *"    # GitHub delays and drops most runs at the full hour
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: canary                     # two checks at once would use the same users

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    container:
      image: registry.example.com/canary:0.8.0
      options: --user 1001          # the owner of the runner's work folder
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803  # v6.1.0
      - name: Spot check
        run: canary check --config regions.toml --junit canary.xml --journal canary.sqlite
        env:
          US_EAST_SECRET: ${{ secrets.US_EAST_SECRET }}
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f  # v6.0.0
        if: always()                # the journal is for `canary trace --last-failed --journal canary.sqlite`
        with:
          name: canary
          path: |
            canary.xml
            canary.sqlite
