package submit

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// Types of file systems that package unix lacks.
const (
	lustreMagic = 0x0bd00bd0
	gpfsMagic   = 0x47504653
	beegfsMagic = 0x19830326
)

func inTree(path string) bool { return strings.HasPrefix(path+"/", jobapi.Tree) }

func onSharedFileSystem(dir string) bool {
	if inTree(dir) {
		return true
	}
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return false
	}
	switch uint32(st.Type) {
	case unix.NFS_SUPER_MAGIC, unix.CEPH_SUPER_MAGIC, unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC, unix.FUSE_SUPER_MAGIC,
		lustreMagic, gpfsMagic, beegfsMagic:
		return true
	}
	return false
}

// setPath stores the value of an option that names a file.
func (j *job) setPath(field *[]byte, path string) error {
	if path == "" {
		return errors.New("needs a file name")
	}
	if j.at.line > 0 && needsShell(path) {
		j.remark("%s is taken literally, because no shell expands variables or ~ in a directive", path)
	}
	*field = []byte(path)
	return nil
}

func needsShell(path string) bool { return strings.Contains(path, "$") || strings.HasPrefix(path, "~") }

// resolveRoot sets the request's root. A queued job cannot borrow this machine's files, so for those it runs here.
func (j *job) resolveRoot(ctx context.Context, p *jobapi.Program) error {
	a := jobapi.Ask{Root: j.root, On: strings.Join(j.req.On, ","), Program: *p, Image: j.image, Mounts: j.mounts}
	j.req.Mounts = mounts.Format(j.mounts)
	if filepath.IsAbs(string(j.dir)) { // a module is looked for there
		a.Program.Cwd = j.dir
	}
	if j.script == nil {
		a.Program.Argv = j.req.Argv
	}
	for key, value := range j.req.Labels {
		a.Labels = append(a.Labels, jobapi.Label{Key: key, Value: value})
	}
	typed := cmp.Or(j.root, p.Getenv(frontend.RootEnv))
	if err := frontend.ResolveRoot(ctx, &a); err != nil {
		return err
	}
	if j.repeated && inTree(a.Root) && !a.Fixed {
		abs, err := filepath.Abs(typed)
		if err != nil {
			return errs.Wrap(err, "", "--root "+typed)
		}
		a.Root = resolveLocalLinks(abs, a.Root, inTree)
	}
	if j.root, p.Env = a.Root, a.Program.Env; j.script == nil {
		j.req.Argv = a.Program.Argv
	}
	if a.Root != jobapi.RootHere && a.Root != jobapi.RootHome {
		j.req.Root, j.req.RootIsImage = a.Root, a.Fixed
	}
	if j.image.Ref == "" {
		return nil
	}
	current := string(p.Cwd)
	p.Cwd = a.Program.Cwd
	return j.anchorOutput(current)
}

// anchorOutput keeps the output files of a job with an image out of its writable layer, which ends with the job.
func (j *job) anchorOutput(current string) error {
	for _, pattern := range []*[]byte{&j.req.Stdout, &j.req.Stderr} {
		path := string(*pattern)
		if path == "" || path == os.DevNull {
			continue
		}
		if !filepath.IsAbs(path) {
			path = filepath.Join(strings.ReplaceAll(current, "%", "%%"), path)
		}
		if !inTree(filepath.Clean(path)) {
			return errs.E(errs.Invalid, "", "", "with --image, the output file %s must be in /unum", path)
		}
		*pattern = []byte(path)
	}
	return nil
}

// resolveDirectory sets the working directory, and keeps the job on this node if no other has that.
func (j *job) resolveDirectory(ctx context.Context, current string) error {
	dir := cmp.Or(string(j.dir), current)
	if !filepath.IsAbs(dir) {
		dir = filepath.Join(current, dir)
	}
	elsewhere := j.root != "" || len(j.req.On) > 0 // the user has said whose files the job sees
	typed := dir
	if len(j.dir) > 0 || j.repeated && j.image.Ref == "" {
		resolved, err := filepath.EvalSymlinks(dir + "/")
		if err == nil {
			dir = resolved
			if j.repeated {
				typed = resolveLocalLinks(typed, dir, j.shared)
			}
		} else if !elsewhere || inTree(dir) {
			return errs.E(errs.NotFound, "", "", "the working directory %s does not exist or cannot be entered", dir)
		}
	}
	if j.req.Cwd = []byte(dir); j.repeated {
		j.req.Cwd = []byte(typed)
	}
	var why string
	switch {
	case j.root == jobapi.RootHome:
		why = "the root \"home\" exists only on this machine"
	case !elsewhere && dir != "/" && !j.shared(dir):
		why = "the working directory " + dir + " exists only on this machine"
	default:
		return nil
	}
	if j.req.Nodes > 1 {
		return errs.E(errs.Invalid, "", "", "the job needs %d nodes, but %s", j.req.Nodes, why).
			WithRemedy("submit it from a directory in /unum, or name nodes that all have the same files")
	}
	if len(j.req.On) > 0 {
		return errs.E(errs.Invalid, "", "", "the job cannot choose its nodes, because %s", why)
	}
	st, err := j.daemon.status(ctx)
	if err != nil {
		return err
	}
	err = j.daemon.ask(ctx, func(ctx context.Context, c *api.Client) error {
		j.local, j.req.On = true, []string{c.NodeName(ctx, ids.Node(st.Node))}
		return nil
	})
	if err != nil {
		return err
	}
	if len(st.Members) != 1 {
		j.remark("%s, so the job runs only on this node; work in /unum to use all nodes", why)
	}
	return nil
}

// prepareFiles names the output files of Slurm's and PBS's jobs, and makes sure that the job can create them.
func (j *job) prepareFiles() error {
	r := j.req
	switch {
	case r.PbsVariables:
		j.namePBSFiles()
	case len(r.Stdout) > 0 || !j.slurmFiles:
	case len(r.Array) > 0:
		r.Stdout = []byte("slurm-%A_%a.out")
	default:
		r.Stdout = []byte("slurm-%j.out")
	}
	if string(r.Stderr) == string(r.Stdout) {
		r.Stderr = nil
	}
	checked := ""
	for _, pattern := range []string{string(r.Stdout), string(r.Stderr)} {
		if pattern == "" || strings.HasPrefix(pattern, "/dev/") {
			continue
		}
		several := len(r.Array) > 1 || len(r.Array) == 1 && r.Array[0].Last > r.Array[0].First
		if several && !r.Append && !regexp.MustCompile(`%\d*[ajJ]`).MatchString(pattern) {
			j.remark("all tasks of the array append to %s; put %%a into the name to give each its own file", pattern)
		}
		path, whole := fixedPart(pattern, r.Name)
		dir, _ := filepath.Split(path)
		if !filepath.IsAbs(path) {
			path = string(r.Cwd) + "/" + path
		}
		if r.Root != "" && !inTree(filepath.Clean(path)) {
			continue // it is in the job's own root
		}
		if whole {
			if err := checkOutputFile(path); err != nil {
				return err
			}
		}
		if full := filepath.Dir(path); full != checked {
			if err := j.prepareDirectory(full, dir); err != nil {
				return err
			}
			checked = full
		}
	}
	return nil
}

// fixedPart returns a file pattern up to its first code that is not known yet, and whether that is all of it.
func fixedPart(pattern, jobName string) (path string, whole bool) {
	var b strings.Builder
	for {
		before, after, found := strings.Cut(pattern, "%")
		b.WriteString(before)
		switch {
		case strings.HasPrefix(after, "%"):
			b.WriteByte('%')
		case strings.HasPrefix(after, "x"):
			b.WriteString(jobName)
		default:
			return b.String(), !found
		}
		pattern = after[1:]
	}
}

func checkOutputFile(path string) error {
	if st, err := os.Stat(path); strings.HasSuffix(path, "/") || err == nil && st.IsDir() {
		return errs.E(errs.IsDir, "", "", "the output file %s is a directory", path).WithRemedy("name a file, such as %s", filepath.Join(path, "%j.out"))
	}
	if err := unix.Access(path, unix.W_OK); err != nil && err != unix.ENOENT {
		return errs.Wrap(err, "write the output file", path)
	}
	return nil
}

// prepareDirectory creates an output directory if it is missing. typed is the user's spelling.
func (j *job) prepareDirectory(dir, typed string) error {
	existing := dir
	for ; existing != "/"; existing = filepath.Dir(existing) {
		if _, err := os.Stat(existing); !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	if !j.local && !j.shared(existing) {
		j.remark("the output directory %s is not shared, so the output stays on the node that runs the job", dir)
		if len(j.req.On) > 0 {
			return nil
		}
	}
	if err := unix.Access(existing+"/", unix.W_OK|unix.X_OK); err != nil {
		return errs.Wrap(err, "write to the output directory", dir)
	}
	switch {
	case existing == dir:
	case needsShell(typed): // removing a directory named $HOME or ~ later is dangerous
		return errs.E(errs.NotFound, "", "", "the output directory %s does not exist, and its name contains an unexpanded variable or ~", typed).
			WithRemedy("write the path in full; %%u stands for the user's name")
	case j.req.TestOnly:
		j.remark("the output directory %s would be created", dir)
	default:
		if err := os.MkdirAll(dir, 0o777); err != nil {
			return errs.Wrap(err, "create the output directory", dir)
		}
		j.remark("created the output directory %s", dir)
	}
	return nil
}
