# Tests a tag that `cargo xtask release` has set, makes its files again, tests their programs, and attaches the files to a draft release.
# See docs/contributing/release.md.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml
    with:
      all: true

  # The snapshot in the repository lacks the newest advisories. This command replaces it with the live database, and checks again.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo xtask advisories

  files:
    needs: [test, advisories]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    environment: release
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Make the Debian image
        run: docker build --tag skep-build .github
      - name: Make the files
        env:
          SECRET_KEY: ${{ secrets.SKEP_RELEASE_SECRET_KEY }}
          SKEP_RELEASE_KEY: ${{ vars.SKEP_RELEASE_KEY }}
        run: |
          printenv SECRET_KEY | docker run --rm --init --interactive --env SKEP_RELEASE_KEY --volume "$PWD:/skep" skep-build \
            sh -ec "gpg --batch --import; cargo xtask release ${GITHUB_REF_NAME#v} --no-test"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  # The tests of xtask/src/release/verify.rs, and those on other kernels. They install and run third-party programs, so they do not get
  # the signing key.
  programs:
    name: ${{ matrix.arguments }}
    needs: files
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        include:
          - arch: amd64
            arguments: test --gate
          - arch: amd64
            arguments: vagrant --emulate
          - arch: amd64
            arguments: vm
          - arch: amd64
            arguments: vm --kernel linux-image-6.12-cloud-amd64
          - arch: arm64
            arguments: vm --arch arm64 --target swarm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: target/dist
      - name: Make the Debian image
        run: docker build --tag skep-build .github
      - name: Write core dumps to files, as a test expects
        run: sudo sysctl kernel.core_pattern=core
      - name: Test
        run: |
          version=${GITHUB_REF_NAME#v}
          docker run --rm --init --privileged --cgroupns=host --volume /var/lib --volume "$PWD:/skep" --env CARGO_INCREMENTAL=0 skep-build \
            cargo xtask ${{ matrix.arguments }} --deb "target/dist/$version/downloads/skep_${version}_${{ matrix.arch }}.deb"

  draft:
    needs: programs
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: target/dist
      - name: Make a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          version=${GITHUB_REF_NAME#v}
          made=target/dist/$version
          repository=$RUNNER_TEMP/skep-$version-repository.tar
          tar --create --file "$repository" --directory "$made" repository
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Skep $version" --notes-file "$made/notes.md" \
            "$made"/downloads/* "$repository"
