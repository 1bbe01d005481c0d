package frontend

import (
	"bytes"
	"cmp"
	"context"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/deps"
	"github.com/unum-os/unum/internal/job/taskrunner"
)

// RootEnv is the variable that stands for --root where that is not said.
const RootEnv = "UNUM_ROOT"

// ImageVerb is the subcommand of the core that stores images.
const ImageVerb = "image"

// Program is the file that has that verb; "": the unum in PATH.
var Program string

// ResolveRoot turns the root that the user named, in a.Root or RootEnv, into one that the daemon accepts. It stores
// an archive in the tree, and then sets a.Fixed and adds the image's variables to a.Program.Env, below a.SetEnv.
// It also pulls a.Image and recognizes a WebAssembly module; both change a.Program.
func ResolveRoot(ctx context.Context, a *jobapi.Ask) error {
	if a.Program.Child != nil {
		return nil
	} else if a.Image != (jobapi.Image{}) {
		return resolveImage(ctx, a)
	} else if len(a.Mounts) > 0 && !a.Fixed {
		return errs.E(errs.Invalid, "", "", "--mount needs --image")
	}
	what, want := "--root "+a.Root, "want here, home, a directory in /unum or an archive"
	if a.Root == "" && (a.On == "" || isWorker(a)) { // who names a node means its files, whatever his shell has
		a.Root = a.Program.Getenv(RootEnv)
		what, want = RootEnv+"="+a.Root, want+", as an absolute path"
	}
	if a.Root == "" || a.Root == jobapi.RootHere || a.Root == jobapi.RootHome {
		resolveWasm(a)
		return nil
	}
	if m := findModule(&a.Program); m != "" && strings.HasPrefix(fromCwd(&a.Program, m), jobapi.Tree) { // other paths differ in the root
		return errs.E(errs.NotSupported, "", what, "a WebAssembly module sees only its working directory").WithRemedy("--root here")
	}
	// What is typed inside the job has its root anyway, and may not find the path.
	a.Program.Env = slices.DeleteFunc(slices.Clone(a.Program.Env), func(e []byte) bool { return bytes.HasPrefix(e, []byte(RootEnv+"=")) })
	path, err := filepath.Abs(a.Root)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	var st os.FileInfo
	if err == nil {
		st, err = os.Stat(path)
	}
	switch {
	case os.IsNotExist(err):
		return errs.E(errs.NotFound, "", what, "%s: there is no such file", want)
	case err != nil:
		return errs.Wrap(err, "", what)
	case st.IsDir() && exists(path+"/oci-layout"):
		return errs.E(errs.Invalid, "", what, "an OCI image must be a single file").WithRemedy("tar -cf image.tar -C %s .", path)
	case st.IsDir() && !strings.HasPrefix(path+"/", jobapi.Tree):
		return errs.E(errs.Invalid, "", what, "a directory has to be in /unum, where all nodes can read it").WithRemedy("cp -a %s /unum/", path)
	case st.IsDir():
		a.Root = path
		return nil
	}
	dir, err := storeImage(ctx, path, processor(a))
	if err != nil {
		return err
	}
	a.Root, a.Fixed = dir, true
	return errs.Wrap(applyImageEnv(a), "read the environment of", path)
}

// applyImageEnv gives the command the variables of its image. They replace inherited ones,
// but not those that the caller has set for this command.
func applyImageEnv(a *jobapi.Ask) error {
	if !strings.Contains(filepath.Base(a.Root), "-") { // a plain tar; package image describes the names
		return nil
	}
	b, err := os.ReadFile(a.Root + ".env")
	if err != nil {
		return err
	}
	sets := strings.FieldsFunc(string(b), func(r rune) bool { return r == 0 })
	a.Program.Env = withVariables(a.Program.Env, append(sets, a.SetEnv...))
	return nil
}

// processor returns the one that a command is for, unless it names its node.
func processor(a *jobapi.Ask) string { return cmp.Or(jobapi.ProcessorOf(a.Labels), runtime.GOARCH) }

func exists(path string) bool { return unix.Access(path, unix.F_OK) == nil }

func isWorker(a *jobapi.Ask) bool {
	return len(a.Program.Argv) > 0 && string(a.Program.Argv[0]) == taskrunner.Name
}

// describe adds what a node needs to choose the root of a command that has none.
func describe(a *jobapi.Ask) {
	p := a.Program
	switch {
	case a.Root != "" || a.Restart || len(p.Argv) == 0:
		return
	case isWorker(a): // it names its node, and its user does not
		if p.Path, p.Argv = nil, p.Argv[1:]; len(p.Argv) == 0 {
			p.Argv = [][]byte{[]byte("/bin/sh")}
		}
	case a.On != "":
		return
	case p.IsWasm():
		p.Argv = p.Argv[1:]
	case processor(a) != runtime.GOARCH:
		return // this machine's programs are of no use there
	}
	a.Like = deps.Describe(&p)
}
