name: Documentation

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  site:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: docs
          # The same versions as in .ci/install-tools.
          create-args: -c conda-forge lychee=0.23.0 mdbook=0.5.2 mdbook-mermaid=0.17.0
      - uses: Swatinem/rust-cache@v2
      - run: micromamba run -n docs cargo xtask docs
      - uses: actions/upload-artifact@v4
        with:
          name: site
          path: target/site
