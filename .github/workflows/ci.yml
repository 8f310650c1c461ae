# Runs lint and all tests. The release workflow calls this one, too.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Make the Debian image
        run: docker build --tag skep-build .github
      # The tests make namespaces and cgroups, and load eBPF programs. Their Docker Engines keep data in /var/lib, which must not be
      # an overlay.
      - name: Lint and test
        run: docker run --rm --init --privileged --cgroupns=host --volume /var/lib --volume "$PWD:/skep" skep-build .ci/run
