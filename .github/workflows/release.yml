# Tests a tag that `cargo xtask release` has set, makes its files again, and attaches them to a draft release. See docs/contributing/release.md.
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

  release:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    environment: release
    permissions:
      contents: write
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
            sh -ec "gpg --batch --import; cargo xtask release ${GITHUB_REF_NAME#v}"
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
