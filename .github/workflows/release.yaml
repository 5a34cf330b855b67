# A tag vX.Y.Z publishes the files of `make dist` as a release, and both images in the repository's container registry.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  dist:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - uses: azure/setup-helm@v4
      - run: make test slow PYTHON=python
      - run: make unit ON=compiled SHORT=yes PYTHON=python
      - run: make dist PYTHON=python ARGS="--tag $GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.runner }}-${{ matrix.python }}
          # The files that depend on no platform come from the first job only.
          path: ${{ strategy.job-index == 0 && 'dist/*' || 'dist/*manylinux*' }}
          if-no-files-found: error

  image:
    needs: dist
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build and push the images of this architecture
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          version=$(python3 -m tools.version)
          image="ghcr.io/${GITHUB_REPOSITORY,,}:$version-$(dpkg --print-architecture)"
          full="ghcr.io/${GITHUB_REPOSITORY,,}:$version-full-$(dpkg --print-architecture)"
          docker build -f docker/Dockerfile -t "$image" --label "org.opencontainers.image.version=$version" .
          docker build -f docker/Dockerfile -t "$full" --label "org.opencontainers.image.version=$version" --target full .
          test "kbroker $version (compiled)" = "$(docker run --rm "$image" kbroker --version)"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$image"
          docker push "$full"

  publish:
    needs: image
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          path: dist
          merge-multiple: true
      - name: Tag the images for both architectures, and create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:$(python3 -m tools.version)"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          docker buildx imagetools create --tag "$image-full" "$image-full-amd64" "$image-full-arm64"
          python3 -m tools.version --notes | gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --notes-file -
