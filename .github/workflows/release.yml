name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: debian:12
    steps:
      - name: Install what the checkout and make need
        run: apt-get update -q && apt-get install -q -y --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # make release refuses a shallow clone
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory '*'
      - name: Check that the tag names this version
        run: test "$GITHUB_REF_NAME" = "v$(scripts/version)"
      - run: make release
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: bin/release
          if-no-files-found: error
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - name: Draft the release, for a maintainer to publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum -c SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --title "Unum ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)." ./*
