package imagebuild

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/imagebuild/userns"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/image"
)

// The hidden subcommands of unum image that call Job and Worker.
const (
	JobCommand    = "build-job"
	WorkerCommand = "build-worker"
)

// maxOrder bounds an encoded order, in bytes.
const maxOrder = 16 << 20

// order is the standard input of the job and of its worker. It is no argument, because other users can read those.
type order struct {
	Store      string
	Context    string
	Dockerfile []byte   // rewritten; nil: only delete the cache
	Ignore     []string // the patterns of .dockerignore
	Copied     []string // if set, the build gets a copy of the paths in Context that these patterns reach
	Bases      []string // directories in the store
	Args       map[string]string
	Labels     map[string]string
	NoNetwork  bool
	NoCache    bool
}

func readOrder(r io.Reader) (*order, error) {
	o, d := new(order), json.NewDecoder(io.LimitReader(r, maxOrder))
	if d.DisallowUnknownFields(); d.Decode(o) != nil {
		return nil, errs.E(errs.NotSupported, "", "", "the build's job cannot read its request").WithRemedy("restart the daemon with this version of unum")
	}
	return o, nil
}

// DeleteCache deletes the calling user's layer cache on this machine.
func DeleteCache(ctx context.Context, output io.Writer) error {
	if _, err := os.Lstat(cacheDir()); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	_, err := runAsJob(ctx, &order{}, output)
	return errs.Wrap(err, "delete", cacheDir())
}

// runAsJob has this node carry out an order, and returns the image's directory.
func runAsJob(ctx context.Context, o *order, output io.Writer) (string, error) {
	node, err := userns.Check(ctx)
	if err != nil {
		return "", err
	}
	input, err := json.Marshal(o)
	if err != nil {
		return "", err
	}
	a := &jobapi.Ask{On: node, Root: jobapi.RootHere, Name: "image-build"}
	p := &a.Program
	if err := frontend.Surroundings(p); err != nil {
		return "", err
	}
	p.Path, p.Argv = []byte("/proc/self/exe"), [][]byte{[]byte("unum"), []byte(frontend.ImageVerb), []byte(JobCommand)}
	p.Env = [][]byte{[]byte("PATH=" + searchPath), []byte("TMPDIR=" + filepath.Dir(cacheDir())), []byte("UNUM_SOCKET=" + socket.Path())}
	p.Cwd, p.CwdGone, p.Umask, p.Stdio = []byte("/"), false, 0o022, [3]uint8{jobapi.Pipe, jobapi.Pipe, jobapi.Pipe}
	call, err := frontend.Begin(ctx, a)
	if err != nil {
		return "", err
	}
	defer call.Close()
	defer func() { call.Streams.Close() }() // Next may replace them
	defer context.AfterFunc(ctx, call.Close)()
	var result strings.Builder
	var streams sync.WaitGroup
	ev, err := call.Next()
	if rings := call.Streams.Rings; err == nil && !ev.Ended {
		streams.Go(func() { rings[0].Fill(bytes.NewReader(input)) }) // the job reports a failure
		streams.Go(func() { rings[1].Drain(&result) })
		streams.Go(func() { rings[2].Drain(output) })
	}
	for err == nil && !ev.Ended {
		ev, err = call.Next()
	}
	switch streams.Wait(); {
	case err != nil:
		return "", err
	case ev.Text != "":
		return "", errs.E(errs.Unavailable, "", "", "%s", ev.Text)
	case ev.Signal != 0:
		return "", errs.E(errs.Interrupted, "", "", "its job was ended by the signal %q", syscall.Signal(ev.Signal))
	case ev.Code != 0:
		return "", ErrFailed
	}
	return result.String(), nil
}

// ErrFailed says that a build has failed, and has printed why.
var ErrFailed error = errs.E(errs.Invalid, "", "", "the build has failed, as its output shows")

// Job is the program of a build's job. It prints the directory of the stored image.
func Job(ctx context.Context) error {
	o, err := readOrder(os.Stdin)
	if err != nil {
		return err
	}
	dir, err := o.carryOut(ctx, os.Stderr)
	if err == nil {
		_, err = fmt.Print(dir)
	}
	return err
}

// carryOut runs the worker and stores its image. Storing happens outside the user namespace, in which the user
// would seem to be root.
func (o *order) carryOut(ctx context.Context, output io.Writer) (string, error) {
	lock, err := lockCache(ctx, output)
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if err := o.runWorker(ctx, output); err != nil || o.Dockerfile == nil {
		return "", err
	}
	archive, err := os.Open(inCache(resultFile))
	if err != nil {
		return "", err
	}
	defer archive.Close()
	if err := os.Remove(archive.Name()); err != nil {
		return "", err
	}
	unnamed := func(names [][]string) error { clear(names); return nil }
	list, err := image.Loader{Store: o.Store, Processor: runtime.GOARCH, Origin: image.Built, Refs: unnamed}.Load(ctx, archive)
	if err != nil {
		return "", errs.Wrap(err, "store the image", "")
	}
	return list[0].Dir, nil
}

func (o *order) runWorker(ctx context.Context, output io.Writer) error {
	input, err := json.Marshal(o)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args, cmd.Stdin, cmd.Stdout, cmd.Stderr = workerArgs, bytes.NewReader(input), output, output
	cmd.Env = append(os.Environ(), cacheEnv+"="+cacheDir())
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID}
	if err := cmd.Start(); err != nil {
		return errs.E(errs.NotSupported, "", "", "cannot create a user namespace: %w", err).WithRemedy(namespaceRemedy)
	}
	if cmd.Wait() != nil {
		return ErrFailed
	}
	return nil
}

const namespaceRemedy = "allow user namespaces for ordinary users (sysctl user.max_user_namespaces, and on Ubuntu kernel.apparmor_restrict_unprivileged_userns)"

var workerArgs = []string{"unum", frontend.ImageVerb, WorkerCommand}
