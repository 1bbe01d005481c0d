package test

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/unum-os/unum/internal/base/testenv"
)

// wasmModule assembles a WASI command from the code of _start. Functions 0 to 3 are fd_read, fd_write, proc_exit and
// path_open. Its memory has an I/O vector of 32 bytes at address 0, and the path "in" at 8.
func wasmModule(code string) []byte {
	sized := func(s string) string { return string([]byte{byte(len(s)) | 0x80, byte(len(s) >> 7)}) + s }
	imported := func(name, signature string) string {
		return sized("wasi_snapshot_preview1") + sized(name) + "\x00" + signature
	}
	return []byte("\x00asm\x01\x00\x00\x00" +
		"\x01" + sized("\x04"+"\x60\x04\x7f\x7f\x7f\x7f\x01\x7f"+"\x60\x01\x7f\x00"+"\x60\x09\x7f\x7f\x7f\x7f\x7f\x7e\x7e\x7f\x7f\x01\x7f"+"\x60\x00\x00") + // signatures
		"\x02" + sized("\x04"+imported("fd_read", "\x00")+imported("fd_write", "\x00")+imported("proc_exit", "\x01")+imported("path_open", "\x02")) +
		"\x03" + sized("\x01\x03") + "\x05" + sized("\x01\x00\x01") + // one function, one page of memory
		"\x07" + sized("\x02"+sized("_start")+"\x00\x04"+sized("memory")+"\x02\x00") +
		"\x0a" + sized("\x01"+sized("\x00"+code+"\x0b")) +
		"\x0b" + sized("\x01\x00\x41\x00\x0b"+sized("\x20\x00\x00\x00\x20\x00\x00\x00in")))
}

// wasmPrograms has the code of the test modules.
var wasmPrograms = func() map[string]string {
	transfer := func(function, fd string) string {
		return "\x41" + fd + "\x41\x00\x41\x01\x41\x04\x10" + function + "\x1a"
	}
	const open, exit = "\x41\x03\x41\x01\x41\x08\x41\x02\x41\x00\x42\x02\x42\x00\x41\x00\x41\x10\x10\x03", "\x10\x02"
	write := transfer("\x01", "\x01")
	show := open + transfer("\x00", "\x04") + write // leaves the errno of path_open
	return map[string]string{
		"cat":    transfer("\x00", "\x00") + write,
		"show":   show + exit,
		"secret": "\x41\x04" + open[2:] + transfer("\x00", "\x05") + write + exit, // show, in the second directory
		"spin":   show + "\x1a\x03\x40\x0c\x00\x0b",
		"yes":    "\x03\x40" + write + "\x0c\x00\x0b",
		"trap":   "\x00",
		"256":    "\x41\x80\x02" + exit,
		"hog":    "\x41\x80\x20\x40\x00\x1a" + "\x41\x00\x41\x01\x41\x80\x80\x80\x80\x01\xfc\x0b\x00", // grows by 256 MiB and fills that
	}
}()

func wasmJobs(c images) {
	for name, code := range wasmPrograms {
		if err := os.WriteFile(filepath.Join(c.home, name+".wasm"), wasmModule(code), 0o644); err != nil {
			c.t.Fatal(err)
		}
	}
	c.t.Cleanup(func() { os.RemoveAll("/var/tmp/unum-wasm-4711") })
	c.says("mkdir /unum/w/wasm; cp "+c.home+"/*.wasm wasm; cd wasm; echo text | tee in ../outside "+c.home+"/in > /dev/null", "")
	c.dir = "/unum/w/wasm"
	c.says("echo input | $zora run --on n2 cat.wasm; $zora run show.wasm; stat -c '%u %a' /var/tmp/unum-wasm-4711", "input\ntext\n4711 700\n")
	c.says("cd "+c.home+"; $zora run --not-on n1 --root home show.wasm", "text\n")
	c.says("mkdir link closed; ln -s ../../outside link/in; install -m 600 in closed; for d in link closed; do (cd $d; $zora run ../show.wasm > /dev/null; echo $?); done", "63\n2\n") // EPERM, EACCES
	c.fails("$zora run trap.wasm", 134, "unreachable")
	c.fails("$zora run 256.wasm", 255, "")
	c.fails("head -c 30 cat.wasm > cut.wasm; $zora run cut.wasm", 126, "invalid WebAssembly module")
	c.fails("$zora run none.wasm", 127, "not found")
	c.fails("$zora run --mem 64MiB --limit hog.wasm", 137, "memory")
	c.fails("$zora run --timeout 100ms spin.wasm", 124, "")
	c.fails("$zora run --checkpoint-every 1m spin.wasm", 125, "cannot be checkpointed")
	c.says("{ $zora run yes.wasm; echo $? > ../code; } | head -c 1 > /dev/null; cat ../code", "141\n")
	c.says("cp /bin/echo native.wasm; $zora run ./native.wasm native", "native\n")
	c.says(`mkdir ../root; cp -L --parents /bin/sh $(ldd /bin/sh | grep -o '/[^ ]* ') ../root; printf '#!/bin/sh\necho script\n' > script.wasm; chmod 755 script.wasm
		$zora run ./script.wasm; $zora run --root ../root ./script.wasm`, "script\nscript\n")
	c.fails("$zora run --root ../root ./cat.wasm", 125, "sees only its working directory")
	c.fails("chmod 644 script.wasm; $zora run ./script.wasm", 126, "not a WebAssembly module")
	c.says("cd /unum; ln -s @/nodes/n1/status in; $zora run w/wasm/show.wasm > /dev/null; echo $?; rm in", "32\n") // ELOOP
	c.says("echo hidden | $zora secret set in > /dev/null; $zora submit --wait --secret in --out ../wasm-secret.out secret.wasm > /dev/null; head -c 6 ../wasm-secret.out", "hidden")
	c.says("$zora submit --wait --out ../wasm.out show.wasm > /dev/null; cat ../wasm.out", "text\n")
	c.says(`j=$($zora run --detach --restart --not-on n1 spin.wasm); `+untilLogged("text")+
		`{ unum migrate $j n1; unum checkpoint $j; } 2>&1 | grep -c 'neither migration nor checkpoints'; unum kill -USR1 $j; unum wait $j; echo $?`, "2\n138\n")
	if testenv.Runs(testenv.Torture) {
		c.says("$zora service create module -- spin.wasm > /dev/null || exit; until $zora service logs module | grep -q text; do sleep 0.05; done; $zora service remove module > /dev/null", "")
		onMachine(c.t, `GOOS=wasip1 GOARCH=wasm go build -o "$1/go.wasm" ./testdata/wasmguest`, c.home)
		c.says(fmt.Sprintf("cd ..; cp %s/go.wasm .; INHERITED=no $zora run -e SET=yes go.wasm a --b", c.home), "[a --b] yes one+two [made/l made/sub] 67108864 <nil>\n")
	}
}
