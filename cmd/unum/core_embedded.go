//go:build embedcore

// The front end gains nothing from a lower GOMAXPROCS, and reading its cgroup's limits would
// cost a tenth of its start. The daemon needs them, so this applies to this build only.
//
//go:debug containermaxprocs=0
//go:debug updatemaxprocs=0
package main

import (
	"embed"
	"fmt"
	"os"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/cli/slurm/links"
	"github.com/unum-os/unum/internal/control/socket"
)

//go:embed all:core
var files embed.FS

const (
	coreFile = "core/unum-core"
	coreID   = "core/unum-core.id"
)

// builtinCore executes the embedded core; it returns only when that failed.
func builtinCore(args []string) int {
	id, err := files.ReadFile(coreID)
	if err != nil {
		return fail("this program was built with the tag embedcore but has no core: run make build, or build without the tag")
	}
	env := set(os.Environ(), socket.ImageEnv, strings.TrimSpace(string(id)))
	if len(args) > 1 && args[0] == "slurm" && links.Brief(args[1]) {
		if f, err := running(strings.TrimSpace(string(id)) + socket.SlurmImage); err == nil {
			_ = execute(f, args, env) // else the core does the same, more slowly
			f.Close()
		}
	}
	// The daemon's own image is in memory already: to start it again costs
	// nothing, to unpack ours a tenth of a second.
	if f, err := running(strings.TrimSpace(string(id))); err == nil {
		_ = execute(f, args, env) // else with our own
		f.Close()
	}
	f, err := unpack()
	if err != nil {
		return fail("cannot unpack the core: %v", err)
	}
	return fail("cannot start the core: %v", execute(f, args, env))
}

func set(env []string, key, val string) []string {
	out := env[:0:0]
	for _, e := range env {
		if !strings.HasPrefix(e, key+"=") {
			out = append(out, e)
		}
	}
	return append(out, key+"="+val)
}

// imageLimit is how long the daemon may take to give its image; then the own is
// unpacked.
const imageLimit = time.Second

// running asks the daemon for its image, if it is the same as ours. Only root's
// daemon, or one of the caller's own, is believed.
func running(id string) (*os.File, error) {
	return socket.Image(socket.Path(), id, imageLimit)
}

// unpack writes the core to memory and seals it.
func unpack() (*os.File, error) {
	src, err := files.Open(coreFile)
	if err != nil {
		return nil, err
	}
	defer src.Close()
	return socket.SealImage("unum-core", src)
}

// execute becomes the program in f.
func execute(f *os.File, args, env []string) error {
	err := syscall.Exec(fmt.Sprintf("/proc/self/fd/%d", f.Fd()), append([]string{"unum"}, args...), env)
	runtime.KeepAlive(f)
	return err
}
