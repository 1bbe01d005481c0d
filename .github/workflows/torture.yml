# The search with new seeds. A failure logs its seed, and need not come from a recent change.
name: Torture
on:
  schedule:
    - cron: "43 3 * * 6"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  torture:
    strategy:
      fail-fast: false
      max-parallel: 6
      matrix: # all features together would exceed a job's six hours
        feature: [cluster, files, storage, backup, tx, jobs, images, migration, queue, services, vm, laptop, gateways, sites, messages, console, upgrade]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases from the history
          persist-credentials: false
      - uses: ./.github/actions/debian
        with:
          command: make torture FEATURE=${{ matrix.feature }}
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases from the history
          persist-credentials: false
      - uses: ./.github/actions/debian
        with:
          command: make soak
