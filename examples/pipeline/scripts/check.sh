# Lints and tests the application. If `quorate` is not on PATH, set E2E_QUORATE to its full path.
set -eu

if [ -n "${E2E_QUORATE:-}" ]; then
  bin=$(mktemp -d)
  trap 'rm -r "$bin"' EXIT
  ln -s "$E2E_QUORATE" "$bin/quorate"
  PATH=$bin:$PATH
fi

node scripts/setup.js
biome ci --error-on-warnings
tsc
for name in episode podcast; do
  quorate check --strict machines/$name.toml
  quorate codegen machines/$name.toml --file src/generated/$name.ts --check
done
quorate test machines
npm test
