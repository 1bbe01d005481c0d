#!/bin/bash
# An attached command from the laptop, which must return each line of its input once. Only the laptop's upgrade ends it.
client() {
  touch /run/u && mount --bind "$(command -v unum)" /run/u # the build directory may be closed to users
  while running 0; do outside_upgrade stream || return; done
  return 0
}

stream() {
  cd /unum/pipe || return
  {
    local n=0
    while running 1 && [ ! -e "$SOAK/upgrading" ]; do echo $((++n)); done
    echo "end $n"
  } | try setpriv --reuid 1000 --regid 1000 --clear-groups /run/u run --on n3 cat | sequence
}
