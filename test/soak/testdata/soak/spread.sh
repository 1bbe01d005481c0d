#!/bin/bash
# One attached command on n3, which keeps building a C program in a local directory, and spreads the compiler over the
# other nodes. Its children outlive a daemon's restart and wait for the patience, so no disturbance may fail a build.
setup() {
  echo '#define FACTOR 7' >factor.h
  cat >compile <<'END'
#!/bin/sh
uname -n >"$2.node" && exec cc -I /unum/spread "$@"
END
  chmod +x compile
  cat >Makefile <<'END'
main: main.o a.o b.o c.o ; /unum/spread/compile -o $@ $^
%.o: %.c ; /unum/spread/compile -o $@ -c $<
END
}

# A variable that names a local path would keep all children on n3.
run() {
  try env -i PATH=/usr/bin:/bin "$(command -v unum)" run --on n3 --not-on n3 --spread compile -- "$0" spread rebuild </dev/null
}

rebuild() {
  local n=0 part
  cd "$(mktemp -d)" || exit
  printf '#include <stdio.h>\nextern int a, b, c;\nint main(void) { printf("%%d %%d %%d\\n", a, b, c); }\n' >main.c
  while running 6; do
    ((++n))
    rm -f ./*.node
    for part in a b c; do printf '#include "factor.h"\nint %s = FACTOR * %d + 0x%s;\n' $part $n $part >$part.c; done
    try make -s -j4 -f /unum/spread/Makefile || continue
    equal output "$(./main)" "$((7 * n + 10)) $((7 * n + 11)) $((7 * n + 12))" || continue
    # While no other node answers, the children stay. Such a round is right, but no progress.
    grep -qvx n3 ./*.node && note progress
  done
  return 0
}
