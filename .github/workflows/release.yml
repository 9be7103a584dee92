# A tag such as v0.3.0 becomes a GitHub release with the wheel.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    strategy:
      matrix:
        command: [.ci/run, .ci/full thorough, .ci/full upgrades, .ci/full releases]
    uses: ./.github/workflows/stages.yml
    with:
      command: ${{ matrix.command }}

  release:
    needs: check
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: python -m pip install build && python -m build --wheel
      - name: Check that the tag names the version in pyproject.toml
        run: test -f "dist/ringcast-${GITHUB_REF_NAME#v}-py3-none-any.whl"
      - run: gh release create "$GITHUB_REF_NAME" dist/*.whl --verify-tag --notes "See CHANGELOG.md."
        env:
          GH_TOKEN: ${{ github.token }}
