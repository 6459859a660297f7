# Deploys a build with rollout.sh. Create US_EAST_SECRET as a secret of the repository.
name: rollout
on:
  workflow_dispatch:
    inputs:
      new: { description: The build to deploy, required: true }
      old: { description: The build to roll back to, required: true }

permissions:
  contents: read

concurrency:
  group: rollout                    # two gates at once would use the same chat users

jobs:
  rollout:
    runs-on: ubuntu-24.04           # the runner must reach the chat
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803  # v6.1.0
      - uses: actions/setup-python@e797f83bcb11b83ae66e0230d6156d7c80228e7c  # v6.0.0
        with: { python-version: "3.15" }
      - name: Install canary
        run: |
          python3 -m venv "$RUNNER_TEMP/canary"
          "$RUNNER_TEMP/canary/bin/pip" install git+URL_OF_THIS_REPOSITORY
          echo "$RUNNER_TEMP/canary/bin" >> "$GITHUB_PATH"
      - name: Roll out
        run: sh rollout.sh "$NEW" "$OLD" us-east-1 us-east-2 us-east-3
        env:
          NEW: ${{ inputs.new }}
          OLD: ${{ inputs.old }}
          US_EAST_SECRET: ${{ secrets.US_EAST_SECRET }}
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f  # v6.0.0
        if: always()
        with:
          name: gate
          path: gate-*.xml
