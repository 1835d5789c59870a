# Publishes the image and the chart of a tag, and makes a draft release with its files. CONTRIBUTING.md has the steps before and after it.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  # HOST/OWNER, in lower case.
  REGISTRY: ${{ vars.REGISTRY }}

jobs:
  test:
    uses: ./.github/workflows/test.yml

  package:
    strategy:
      matrix:
        # The build runs its binary to get a profile, so each processor needs its own machine.
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    # The binary needs the C library of this system, or a later one.
    container: rust:1.100-bookworm
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Compare the tag with the version
        run: |
          if ! grep --quiet --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml; then
            echo "::error::$GITHUB_REF_NAME is not the version in Cargo.toml; correct one of them, and tag again"
            exit 1
          fi
      - run: cargo xtask package
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.machine }}
          path: target/packages
          if-no-files-found: error

  chart:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Package the chart, with the published image as its default
        run: |
          if [ -z "$REGISTRY" ]; then
            echo "::error::set the variable REGISTRY of the repository to HOST/OWNER, and run this workflow again"
            exit 1
          fi
          sed --in-place "s|^  image: slipring$|  image: $REGISTRY/slipring|" packaging/helm/slipring/Chart.yaml
          helm package packaging/helm/slipring --destination target/chart
          cd target/chart
          sha256sum slipring-* > SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: packages-chart
          path: target/chart
          if-no-files-found: error

  # This job may write packages. It runs no code of the repository or its libraries.
  publish:
    needs: [test, package, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          pattern: packages-*
          path: packages
      - name: Log in
        env:
          NAME: ${{ vars.REGISTRY_USER || github.actor }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          printenv PASSWORD | docker login "${REGISTRY%%/*}" --username "$NAME" --password-stdin
          printenv PASSWORD | helm registry login "${REGISTRY%%/*}" --username "$NAME" --password-stdin
      - name: Push the image and the chart
        run: |
          version=${GITHUB_REF_NAME#v}
          image=$REGISTRY/slipring:$version
          for folder in packages/*; do (cd "$folder" && sha256sum --check SHA256SUMS); done
          for pair in amd64:x86_64 arm64:aarch64; do
            platform=${pair%:*}
            # This folder replaces the stage that compiles, so the image has the binary of the archive.
            mkdir -p "stage-$platform/usr/local" "stage-$platform/empty"
            tar -xzf packages/*/"slipring-$version-${pair#*:}-unknown-linux-gnu.tar.gz" --strip-components=1 -C "stage-$platform/usr/local"
            docker buildx build --platform "linux/$platform" --build-context "build=stage-$platform" \
              --file packaging/container/Dockerfile --tag "$image-$platform" --push .
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          helm push "packages/packages-chart/slipring-$version.tgz" "oci://$REGISTRY/charts"

  # This job may write releases. It runs no code of the repository or its libraries either.
  draft:
    needs: [test, package, publish]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: packages-*
          path: packages
      - name: Gather the files
        run: |
          cp packages/*/slipring-* .
          cat packages/*/SHA256SUMS > SHA256SUMS
          sha256sum --check SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          changelog="$GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Slipring ${GITHUB_REF_NAME#v}" \
            --notes "Read the [changelog]($changelog) before you upgrade. The registry is \`$REGISTRY\`." SHA256SUMS slipring-*
