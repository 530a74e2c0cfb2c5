#!/usr/bin/env bash
# The help of kube-apiserver 1.34.3 says that --service-account-key-file takes private or public RSA
# or ECDSA keys. It signs with an ECDSA private key in PKCS #8, but refuses that same file there. The
# same key in the SEC 1 format is accepted.
#
# Output seen:
#   pkcs8: refused
#   sec1: accepted
#
# `quorate cert` writes PKCS #8, so the test of the Helm chart passes a certificate instead.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
micromamba create -q -y -p "$dir/env" --override-channels -c conda-forge kubernetes-server=1.34.3 'openssl=3.*' >/dev/null
cd "$dir"
env/bin/openssl ecparam -name prime256v1 -genkey -noout -out sec1.pem
env/bin/openssl pkcs8 -topk8 -nocrypt -in sec1.pem -out pkcs8.pem

results=()
for format in pkcs8 sec1; do
  # There is no etcd, so a server that has read its keys goes on to connect to that in vain.
  timeout --signal=KILL 15 env/bin/kube-apiserver --etcd-servers=http://127.0.0.1:1 --cert-dir=tls \
    --bind-address=127.0.0.1 --secure-port=$((20000 + RANDOM % 10000)) --advertise-address=192.0.2.1 \
    --service-account-issuer=https://kubernetes.invalid --service-account-signing-key-file=pkcs8.pem \
    --service-account-key-file=$format.pem >log 2>&1 && code=0 || code=$?
  if grep -q 'does not contain any valid RSA or ECDSA public keys' log; then
    results+=(refused)
  elif [ "$code" -eq 137 ]; then
    results+=(accepted)
  else
    cat log >&2 && exit 1
  fi
  echo "$format: ${results[-1]}"
done
[ "${results[*]}" = "refused accepted" ] || { echo "the behaviour has changed" >&2 && exit 1; }
