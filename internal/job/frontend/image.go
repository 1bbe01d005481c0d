package frontend

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// ImageLocate is the hidden subcommand of ImageVerb that pulls an image unless it is stored, and prints its directory.
// It shows its progress on descriptor 3.
const ImageLocate = "locate"

// storeImage has the core store an image, and returns its directory.
func storeImage(ctx context.Context, args ...string) (string, error) {
	runtime.LockOSThread() // Pdeathsig follows the thread
	defer runtime.UnlockOSThread()
	var said strings.Builder
	cmd := exec.CommandContext(ctx, cmp.Or(Program, "unum"), append([]string{ImageVerb}, args...)...)
	cmd.Stderr, cmd.SysProcAttr = &said, &syscall.SysProcAttr{Pdeathsig: unix.SIGTERM}
	if isTTY(2) && args[0] == ImageLocate {
		cmd.Args = slices.Insert(cmd.Args, 3, "--progress")
		cmd.ExtraFiles = []*os.File{os.Stderr}
	}
	dir, err := cmd.Output()
	if err != nil {
		return "", errs.E(errs.Invalid, "", "", "%s", cmp.Or(strings.TrimPrefix(strings.TrimSpace(said.String()), "unum: "), "store the image: "+err.Error()))
	}
	return strings.TrimSuffix(string(dir), "\n"), nil
}

// resolveImage turns a.Image into a root and a program.
func resolveImage(ctx context.Context, a *jobapi.Ask) error {
	switch im := a.Image; {
	case im.Ref == "":
		return errs.E(errs.Invalid, "", "", "--entrypoint and --workdir need --image")
	case a.Root != "" && a.Root != jobapi.RootHere:
		return errs.E(errs.Invalid, "", "", "--image cannot be combined with --root")
	case im.Workdir != "" && !path.IsAbs(im.Workdir):
		return errs.E(errs.Invalid, "", "", "--workdir %q: want an absolute path", im.Workdir)
	}
	dir, err := storeImage(ctx, ImageLocate, fmt.Sprint("--complete=", a.Restart), "--", a.Image.Ref, processor(a))
	if err != nil {
		return err
	}
	c, err := holdImage(dir)
	if err == nil {
		err = applyImage(a, &c)
	}
	if err != nil {
		return errs.Wrap(err, "use the image", a.Image.Ref)
	}
	if a.Restart && c.Format < jobapi.ImageFormat {
		lacks := "labels and exposed ports"
		if c.Format == 0 {
			lacks = "volumes, health check and stop signal"
		}
		fmt.Fprintf(os.Stderr, "unum: warning: an earlier release stored %s without its %s, and fetching them failed; try: unum image pull %[1]s\n", a.Image.Ref, lacks)
	}
	a.Root, a.Fixed, a.Image = dir, true, jobapi.Image{}
	return nil
}

// held keeps the locked configurations open, by directory.
var held sync.Map

// holdImage reads an image's configuration. Its lock prevents the image's removal until this process exits, by when
// the cluster knows of the job.
func holdImage(dir string) (c jobapi.ImageConfig, err error) {
	f, err := os.Open(dir + jobapi.ImageConfigSuffix)
	if err != nil {
		return c, err
	}
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Flock(int(f.Fd()), unix.LOCK_SH)
	}
	if err == nil && !exists(dir) {
		err = errs.E(errs.NotFound, "", "", "it has just been removed")
	}
	if err != nil {
		f.Close()
		return c, err
	}
	held.Store(dir, f)
	return jobapi.ReadImageConfig(f)
}

// applyImage gives the request its command, variables and directory, by the rules of the OCI image specification.
func applyImage(a *jobapi.Ask, c *jobapi.ImageConfig) error {
	p, first := &a.Program, c.Entrypoint
	switch e := a.Image.Entrypoint; {
	case e != nil:
		first = []string{*e}
	case len(p.Argv) == 0:
		first = slices.Concat(first, c.Cmd)
	}
	var argv [][]byte
	for i, word := range first {
		if i > 0 || word != "" { // an empty entry point means none
			argv = append(argv, []byte(word))
		}
	}
	if p.Argv, p.Path, p.Size = append(argv, p.Argv...), nil, 0; len(p.Argv) == 0 {
		return errs.E(errs.Invalid, "", "", "it names no command, so you must give one")
	}
	if dir := cmp.Or(a.Image.Workdir, c.WorkingDir); dir != "" || !p.InTree() {
		p.Cwd, p.CwdGone = []byte(path.Join("/", dir)), false
	}
	defaults := []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=" + c.Home}
	p.Env = withVariables(portable(p.Env), slices.Concat(defaults, c.Env, a.SetEnv))
	return nil
}

// portable returns the variables that images and modules inherit. The others describe this machine, or are secret.
func portable(env [][]byte) [][]byte {
	return slices.DeleteFunc(slices.Clone(env), func(e []byte) bool {
		name, _, _ := bytes.Cut(e, []byte("="))
		return string(name) != "TERM" && string(name) != "UNUM_JOB"
	})
}
