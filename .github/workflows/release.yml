# Publishes a tag such as v0.5.0: the image as ghcr.io/OWNER/REPOSITORY:0.5.0, the Helm chart as
# oci://ghcr.io/OWNER/REPOSITORY/charts/canary, and the wheel with its lock files and the chart as a release of this repository.
name: release
on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/check.yml

  publish:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803  # v6.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@e797f83bcb11b83ae66e0230d6156d7c80228e7c  # v6.0.0
        with:
          python-version: "3.15"
      - name: Build the wheel and the image
        run: make release
      - name: Check that the tag is the version
        run: |
          version=${GITHUB_REF_NAME#v}
          ls "dist/canary_fleet-$version-py3-none-any.whl"
          echo "VERSION=$version" >>"$GITHUB_ENV"
      - name: Take the changes and the upgrade steps from the changelog
        run: python tools/release_notes.py "$VERSION" "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME" >notes.md
      - name: Play the demo in the image
        run: docker run --rm --read-only --tmpfs /tmp --cap-drop ALL --network none "canary:$VERSION" demo
      - name: Package the chart, with the published image as its default
        run: |
          make chart IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}"
          ls "dist/canary-$VERSION.tgz"
      - name: Publish them
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$VERSION
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker tag "canary:$VERSION" "$image"
          docker push "$image"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push "dist/canary-$VERSION.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY,,}/charts"
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md dist/*.whl dist/*.tgz deploy/*.lock
