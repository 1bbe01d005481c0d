package images

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func wasmJobs(c harness.ImageLab) {
	for name, code := range harness.WasmPrograms {
		if err := os.WriteFile(filepath.Join(c.Home, name+".wasm"), harness.WasmModule(code), 0o644); err != nil {
			c.T.Fatal(err)
		}
	}
	c.T.Cleanup(func() { os.RemoveAll("/var/tmp/unum-wasm-4711") })
	c.Says("mkdir /unum/w/wasm; cp "+c.Home+"/*.wasm wasm; cd wasm; echo text | tee in ../outside "+c.Home+"/in > /dev/null", "")
	c.Dir = "/unum/w/wasm"
	c.Says("echo input | $zora run --on n2 cat.wasm; $zora run show.wasm; stat -c '%u %a' /var/tmp/unum-wasm-4711", "input\ntext\n4711 700\n")
	c.Says("cd "+c.Home+"; $zora run --not-on n1 --root home show.wasm", "text\n")
	c.Says("mkdir link closed; ln -s ../../outside link/in; install -m 600 in closed; for d in link closed; do (cd $d; $zora run ../show.wasm > /dev/null; echo $?); done", "63\n2\n") // EPERM, EACCES
	c.Fails("$zora run trap.wasm", 134, "unreachable")
	c.Fails("$zora run 256.wasm", 255, "")
	c.Fails("head -c 30 cat.wasm > cut.wasm; $zora run cut.wasm", 126, "invalid WebAssembly module")
	c.Fails("$zora run none.wasm", 127, "not found")
	c.Fails("$zora run --mem 64MiB --limit hog.wasm", 137, "memory")
	c.Fails("$zora run --timeout 100ms spin.wasm", 124, "")
	c.Fails("$zora run --checkpoint-every 1m spin.wasm", 125, "cannot be checkpointed")
	c.Says("{ $zora run yes.wasm; echo $? > ../code; } | head -c 1 > /dev/null; cat ../code", "141\n")
	c.Says("cp /bin/echo native.wasm; $zora run ./native.wasm native", "native\n")
	c.Says(`mkdir ../root; cp -L --parents /bin/sh $(ldd /bin/sh | grep -o '/[^ ]* ') ../root; printf '#!/bin/sh\necho script\n' > script.wasm; chmod 755 script.wasm
		$zora run ./script.wasm; $zora run --root ../root ./script.wasm`, "script\nscript\n")
	c.Fails("$zora run --root ../root ./cat.wasm", 125, "sees only its working directory")
	c.Fails("chmod 644 script.wasm; $zora run ./script.wasm", 126, "not a WebAssembly module")
	c.Says("cd /unum; ln -s @/nodes/n1/status in; $zora run w/wasm/show.wasm > /dev/null; echo $?; rm in", "32\n") // ELOOP
	c.Says("echo hidden | $zora secret set in > /dev/null; $zora submit --wait --secret in --out ../wasm-secret.out secret.wasm > /dev/null; head -c 6 ../wasm-secret.out", "hidden")
	c.Says("$zora submit --wait --out ../wasm.out show.wasm > /dev/null; cat ../wasm.out", "text\n")
	c.Says(`j=$($zora run --detach --restart --not-on n1 spin.wasm); `+harness.UntilLogged("text")+
		`{ unum migrate $j n1; unum checkpoint $j; } 2>&1 | grep -c 'neither migration nor checkpoints'; unum kill -USR1 $j; unum wait $j; echo $?`, "2\n138\n")
	if testenv.Runs(testenv.Torture) {
		c.Says("$zora service create module -- spin.wasm > /dev/null || exit; until $zora service logs module | grep -q text; do sleep 0.05; done; $zora service remove module > /dev/null", "")
		harness.OnMachine(c.T, `GOOS=wasip1 GOARCH=wasm go build -o "$1/go.wasm" ./testdata/wasmguest`, c.Home)
		c.Says(fmt.Sprintf("cd ..; cp %s/go.wasm .; INHERITED=no $zora run -e SET=yes go.wasm a --b", c.Home), "[a --b] yes one+two [made/l made/sub] 67108864 <nil>\n")
	}
}
