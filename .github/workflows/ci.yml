name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    # Advisories and other people's software change without a change to the code.
    - cron: "17 5 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests use Debian's packages, and need root for network namespaces and loop devices.
    container:
      image: rust:1.95-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      # In a container, the clone belongs to another user.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
      - uses: Swatinem/rust-cache@v2
      - run: .ci/run
      - if: ${{ !cancelled() && github.event_name == 'schedule' }}
        run: .ci/run nightly

  # `.ci/run` installs its tools first, so only this job proves that the README's command needs none.
  readme:
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: cargo test --no-default-features --tests

  msrv:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - name: Install the toolchain named by rust-version
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          rustup override set "$version"
      - uses: Swatinem/rust-cache@v2
      - run: cargo check --workspace --all-targets --locked

  crates:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - run: cargo xtask package

  # Compares the interfaces with the last release; see docs/internals/changing-formats.md.
  breaking-changes:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - name: Choose the baseline
        id: baseline
        run: |
          if tag=$(git describe --tags --abbrev=0 --match 'v[0-9]*' 2>/dev/null); then
            # Until 1.0, only a new minor version may break an interface.
            minor=$(sed -n 's/^version = "\([0-9]*\.[0-9]*\)\..*/\1/p' Cargo.toml)
            case $tag in "v$minor".*) frozen=true ;; *) frozen=false ;; esac
            printf 'rev=%s\nfrozen=%s\n' "$tag" "$frozen" >>"$GITHUB_OUTPUT"
          else
            # A pull request is checked out as a merge, whose first parent is the base branch.
            printf 'rev=%s\nfrozen=false\n' "$(git rev-parse HEAD^)" >>"$GITHUB_OUTPUT"
          fi
      - name: Rust crates
        id: crates
        continue-on-error: true
        uses: obi1kenobi/cargo-semver-checks-action@v2
        with:
          package: quorate, quorate-client, quorate-sim, quorate-store
          baseline-rev: ${{ steps.baseline.outputs.rev }}
      - name: Rust API types
        id: types
        continue-on-error: true
        uses: obi1kenobi/cargo-semver-checks-action@v2
        with:
          package: quorate-api
          # With the internal feature `exhaustive`, every new field would be a breaking change.
          feature-group: default-features
          baseline-rev: ${{ steps.baseline.outputs.rev }}
      - name: HTTP API
        id: http
        continue-on-error: true
        uses: oasdiff/oasdiff-action/breaking@v0
        with:
          base: ${{ steps.baseline.outputs.rev }}:crates/platform/server/openapi.json
          revision: HEAD:crates/platform/server/openapi.json
          fail-on: ERR
          # By default, the action uploads both documents to oasdiff.com.
          review: false
      - name: Report
        if: contains(steps.*.outcome, 'failure')
        env:
          BASELINE: ${{ steps.baseline.outputs.rev }}
          FROZEN: ${{ steps.baseline.outputs.frozen }}
        run: |
          tee -a "$GITHUB_STEP_SUMMARY" <<EOF
          | Interface | Comparison with $BASELINE |
          |---|---|
          | Rust crates | ${{ steps.crates.outcome }} |
          | Rust API types | ${{ steps.types.outcome }} |
          | HTTP API | ${{ steps.http.outcome }} |
          EOF
          if [ "$FROZEN" = true ]; then
            echo "::error::An interface is not compatible with $BASELINE."
            exit 1
          fi
          echo "::warning::This change breaks an interface. List it in CHANGELOG.md."

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
