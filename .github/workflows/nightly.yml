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
        target: [test-full, test-kernels, test-guests, soak, demo]
    env:
      UNUM_TEST_REQUIRE: "1"
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: debian:12
      options: --privileged --init --volume /dev:/dev # labs need FUSE, loop devices, namespaces and cgroups
    steps:
      - name: Install what the checkout and make need
        run: apt-get update -q && apt-get install -q -y --no-install-recommends ca-certificates git make libatomic1
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases from the history
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory '*'
      - run: make ${{ matrix.target }}
