# A tag vX.Y.Z publishes the files of `make dist` as a release, and both images and the chart in the repository's container registry.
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
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: ${{ matrix.python }}
      - uses: azure/setup-helm@1a275c3b69536ee54be43f2070a358922e12c8d4 # v4.3.1
        with:
          version: v3.19.0
      - run: make style types test slow PYTHON=python
      - run: make unit ON=compiled SHORT=yes PYTHON=python
      - run: make dist PYTHON=python ARGS="--tag $GITHUB_REF_NAME --repository $GITHUB_REPOSITORY"
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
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
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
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
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@634f93cb2916e3fdff6788551b99b062d0335ce0 # v5.0.0
        with:
          path: dist
          merge-multiple: true
      - uses: azure/setup-helm@1a275c3b69536ee54be43f2070a358922e12c8d4 # v4.3.1
        with:
          version: v3.19.0
      - name: Tag the images for both architectures, push the chart, and create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:$(python3 -m tools.version)"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          docker buildx imagetools create --tag "$image-full" "$image-full-amd64" "$image-full-arm64"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          # The chart has the same name and tag as the image, so it needs a separate path.
          helm push dist/kbroker-*.tgz "oci://ghcr.io/${GITHUB_REPOSITORY,,}/charts"
          python3 -m tools.version --notes | gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --notes-file -

  # The owner turns this on: docs/internals/releasing.md. twine trades the job's identity for a token of PyPI.
  pypi:
    if: vars.PUBLISH_TO_PYPI == 'true'
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@634f93cb2916e3fdff6788551b99b062d0335ce0 # v5.0.0
        with:
          path: dist
          merge-multiple: true
      - run: pipx run twine upload --non-interactive --skip-existing dist/*.whl dist/*.tar.gz
