package imagebuild

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/driver/runc"
	"github.com/unum-os/unum/internal/job/imagebuild/userns"
	"github.com/unum-os/unum/internal/job/rootfs/image"
)

// searchPath is the PATH of a build's job.
const searchPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// maxOpenFiles bounds the open files of RUN, because some programs close every possible descriptor. buildah's default is 1,024.
const maxOpenFiles = 1 << 20

// Find returns the path of buildah.
func Find() (string, error) {
	for dir := range strings.SplitSeq(searchPath, ":") {
		if path, err := exec.LookPath(dir + "/buildah"); err == nil {
			return path, nil
		}
	}
	return "", errs.E(errs.NotFound, "", "", "buildah is not installed on this machine").WithRemedy("sudo apt-get install buildah, or sudo unum doctor --fix")
}

// Worker is process 1 of the job's new user, mount and PID namespaces. It leaves the image as an archive in the cache.
func Worker(ctx context.Context) error {
	if os.Getpid() != 1 || os.Getenv(cacheEnv) == "" {
		return errs.E(errs.Invalid, "", "", "a build starts this internal command; do not run it directly")
	}
	if os.Geteuid() != 0 { // the namespace has no IDs yet, and its root gets capabilities only by execve
		if err := userns.Request(ctx); err != nil {
			return err
		}
		return errs.Wrap(syscall.Exec("/proc/self/exe", workerArgs, os.Environ()), "start the build's worker", "")
	}
	o, err := readOrder(os.Stdin)
	if err != nil {
		return err
	} else if o.Dockerfile == nil {
		return deleteCache()
	}
	b, err := newBuildah()
	if err != nil {
		return err
	}
	if err := isolate(); err != nil {
		return errs.E(errs.NotSupported, "", "", "cannot mount in a user namespace: %w", err).WithRemedy(namespaceRemedy)
	}
	guarded, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	go func() {
		for clock.Sleep(guarded, pollEvery) {
			if err := checkSpace(); err != nil {
				stop(err)
			}
		}
	}()
	if err = prepareCache(); err == nil {
		err = b.build(guarded, o)
	}
	if full := cmp.Or(context.Cause(guarded), checkSpace()); err != nil && errs.Has(full, errs.NoSpace) {
		endOthers()
		return errors.Join(full, deleteCache())
	}
	return err
}

// isolate gives the namespaces their own /proc, and keeps runc from moving RUN out of the job's cgroup.
func isolate() error {
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return err
	}
	if err := unix.Mount(cacheDir(), cacheDir(), "", unix.MS_BIND, ""); err != nil { // endOthers detaches it with all that buildah mounts
		return err
	}
	return unix.MountSetattr(unix.AT_FDCWD, "/sys", unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
}

// endOthers ends all other processes of the PID namespace, and removes buildah's mounts.
func endOthers() {
	unix.Kill(-1, unix.SIGKILL)
	for err := error(nil); err != unix.ECHILD; {
		_, err = unix.Wait4(-1, nil, 0, nil)
	}
	unix.Unmount(cacheDir(), unix.MNT_DETACH) // deleteCache reports what stays
}

// buildah runs that program on the cache, without the user's own configuration and storage.
type buildah struct{ path, runtime string }

func newBuildah() (b buildah, err error) {
	if b.path, err = Find(); err == nil {
		b.runtime, err = runc.Find()
	}
	return b, err
}

func work(name string) string { return filepath.Join(inCache(workDir), name) }

func (b buildah) command(ctx context.Context, args ...string) *exec.Cmd {
	driver := "overlay"
	if runc.CheckDisk(cacheDir()) != nil {
		driver = "vfs"
	}
	cmd := exec.CommandContext(ctx, b.path, append([]string{"--root", inCache("storage"), "--runroot", work("storage"),
		"--storage-driver", driver, "--cgroup-manager", "cgroupfs"}, args...)...)
	// The last two say that the user namespace exists. Any UID but 0 makes buildah keep its state below HOME.
	cmd.Env = []string{"PATH=" + searchPath, "HOME=" + inCache(workDir), "XDG_RUNTIME_DIR=" + inCache(workDir), "TMPDIR=" + inCache(tmpDir),
		"CONTAINERS_CONF=/dev/null", "_CONTAINERS_USERNS_CONFIGURED=done", "_CONTAINERS_ROOTLESS_UID=65534"}
	cmd.Stderr = os.Stderr
	return cmd
}

// output runs a subcommand, and returns what it prints.
func (b buildah) output(ctx context.Context, args ...string) (string, error) {
	out, err := b.command(ctx, args...).Output()
	return strings.TrimSpace(string(out)), errs.Wrap(err, "buildah", args[0])
}

// importBase copies an image from the store into the cache, unless it is there.
func (b buildah) importBase(ctx context.Context, dir string) error {
	known := b.command(ctx, "inspect", "--type", "image", baseName(dir))
	if known.Stderr = nil; known.Run() == nil {
		return nil
	}
	copied := work("base")
	if err := os.Mkdir(copied, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(copied)
	if err := image.Export(ctx, dir, copied); err != nil {
		return errs.Wrap(err, "read the base image", dir)
	}
	id, err := b.output(ctx, "pull", "--quiet", "dir:"+copied)
	if err == nil {
		_, err = b.output(ctx, "tag", id, baseName(dir))
	}
	return err
}

// ownVariable matches the variables that would change how buildah or runc behave.
var ownVariable = regexp.MustCompile(`^(PATH|HOME|TMPDIR|GODEBUG|GOGC|GOMAXPROCS|GOMEMLIMIT|NOTIFY_SOCKET)$|^_?(BUILDAH|CONTAINERS|LIBCONTAINER|LD|LISTEN|STORAGE|XDG)_`)

func (b buildah) build(ctx context.Context, o *order) error {
	if _, err := b.output(ctx, "rm", "--all"); err != nil { // the containers of a killed build
		return err
	}
	for _, dir := range o.Bases {
		if err := b.importBase(ctx, dir); err != nil {
			return err
		}
	}
	ignore := strings.Join(o.Ignore, "\n")
	if len(o.Copied) > 0 { // the copy is filtered already
		ignore = ""
	}
	if err := errors.Join(os.WriteFile(work("Dockerfile"), o.Dockerfile, 0o600), os.WriteFile(work("ignore"), []byte(ignore), 0o600)); err != nil {
		return err
	}
	if err := mountContext(ctx, o, work("context")); err != nil {
		return err
	}
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		return errs.Wrap(err, "read the limit of open files", "")
	}
	network := "host"
	if o.NoNetwork {
		network = "none"
	}
	// With the isolation "chroot", RUN would see the node's devices and could leave its root.
	cmd := b.command(ctx, "bud", "--isolation", "rootless", "--runtime", b.runtime, "--network", network, "--format", "docker", "--layers",
		"--force-rm", "--pull-never", "--identity-label=false", "--file", work("Dockerfile"), "--ignorefile", work("ignore"), "--iidfile", work("id"),
		"--ulimit", fmt.Sprintf("nofile=%[1]d:%[1]d", min(files.Max, maxOpenFiles)))
	if o.NoCache {
		cmd.Args = append(cmd.Args, "--no-cache")
	}
	for _, name := range slices.Sorted(maps.Keys(o.Args)) {
		if pair := name + "=" + o.Args[name]; ownVariable.MatchString(name) {
			cmd.Args = append(cmd.Args, "--build-arg="+pair)
		} else { // it may be a secret, and other users can read arguments
			cmd.Args, cmd.Env = append(cmd.Args, "--build-arg="+name), append(cmd.Env, pair)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(o.Labels)) {
		cmd.Args = append(cmd.Args, "--label="+name+"="+o.Labels[name])
	}
	if cmd.Args, cmd.Stdout = append(cmd.Args, work("context")), os.Stderr; cmd.Run() != nil {
		return ErrFailed
	}
	id, err := os.ReadFile(work("id"))
	if err == nil {
		_, err = b.output(ctx, "push", "--quiet", strings.TrimPrefix(string(id), "sha256:"), "docker-archive:"+inCache(resultFile))
	}
	return err
}
