name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests install their tools from Debian.
    container:
      image: rust:1.100-bookworm
      # Data directories of tests lie in shared memory. The tests run as root, so they create namespaces, mount file systems
      # and write to control groups. Added capabilities would not lift the masks of /proc and /sys.
      options: --init --shm-size=4g --privileged
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests find earlier releases by their commits.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # Debian's Python, GCC, Go and Node.js are too old.
      - name: Install Python and GCC
        run: |
          micromamba create --yes --quiet --prefix "$RUNNER_TEMP/tools" --channel conda-forge \
            "python=$(cat .python-version)" gcc=16 gxx=16
          echo "$RUNNER_TEMP/tools/bin" >> "$GITHUB_PATH"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: target/e2e-logs
          if-no-files-found: ignore
