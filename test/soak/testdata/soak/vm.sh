#!/bin/bash
# A guest that keeps writing and checking its disk (../vm/tiny.s). Each node watches its own QEMU, because a reader of
# the disk would take the file from a node that is cut off.
setup() {
  "$TESTDATA/vm/mkdisk" tiny disk
  unum vm create guest --disk disk --mem 64M
}

client() {
  local pid known='' now before
  while running 2; do
    pid=$(pgrep -n qemu-system) || continue
    now=$(sed -n 's/^wchar: //p' "/proc/$pid/io" 2>/dev/null) || continue
    [ "$pid" = "$known" ] || { started guest; known=$pid before=$now; }
    ((now < before + 8192)) || { note progress; before=$now; }
  done
  return 0
}

verify() {
  try unum vm stop guest
  (($(od -An -tu4 -j512 -N4 disk) > 0)) || note wrong "the guest has written nothing"
  equal "the guest's complaint" "$(od -An -tu8 -j1024 -N8 disk | xargs)" 0
}
