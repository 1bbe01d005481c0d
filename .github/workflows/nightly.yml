# The long tests with fixed seeds. A failure here is a regression; torture.yml searches for new faults.
name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        target: [test-full, test-kernels, test-guests, test-arm64, demo]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases from the history
          persist-credentials: false
      - uses: ./.github/actions/debian
        with:
          command: make ${{ matrix.target }}
      - if: ${{ !cancelled() && matrix.target == 'test-full' }}
        uses: actions/upload-artifact@v7
        with:
          name: records
          path: bin/tests/records
