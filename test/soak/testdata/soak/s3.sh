#!/bin/bash
# rclone replaces and reads objects through a floating address.
setup() {
  unum share add bucket . --s3 --address "$SUBNET.243"
  unum share certificate >"$SOAK/ca.pem"
  (umask 077; unum key create nobody >"$SOAK/key")
}

transient='dial tcp|connection reset|broken pipe|EOF|status code: 503'

# s3 gives rclone the share's key, and no other source of credentials or settings.
s3() {
  env -i AWS_EC2_METADATA_DISABLED=true rclone -q --config rclone.conf --ca-cert "$SOAK/ca.pem" --retries 1 --low-level-retries 1 "$@"
}

client() {
  # shellcheck source=/dev/null
  . "$SOAK/key"
  printf '%s\n' '[lab]' type=s3 provider=Other "endpoint=https://$SUBNET.243:7402" \
    "access_key_id=$AWS_ACCESS_KEY_ID" "secret_access_key=$AWS_SECRET_ACCESS_KEY" >rclone.conf
  local n=0
  while running 4; do
    put up $((++n)) 200000
    until remote "$transient" s3 copyto --ignore-times up lab:bucket/$((n % 50)); do running 2 || return; done
    echo $n >>"$SOAK/s3.acknowledged"
    # Given a path, rclone takes any failure of its first request to mean an empty directory, and exits with 0.
    echo $((n % 50)) >key
    remote "$transient" s3 cat --no-traverse --files-from key lab:bucket >down && same up down &&
      remote "$transient" s3 lsf lab:bucket >list && equal listed "$(grep -xf key list)" "$(<key)" && note progress
  done
  return 0
}

verify() { for n in $(tail -50 "$SOAK/s3.acknowledged"); do has $((n % 50)) "$n" 200000; done; }
