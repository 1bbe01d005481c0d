package offlinecmd

import (
	"cmp"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
)

// maxLinks is how many symbolic links the kernel follows in one path.
const maxLinks = 40

// location is where a typed path leads. Its paths are absolute, and lead through no symbolic link.
type location struct {
	target  string
	name    string   // the target, unless the last component is a link: then that link
	links   []string // followed on the way
	detours []string // directories that ".." has left
	err     error    // the first failure, after which components were taken literally
}

// locate follows a path as the kernel does.
func locate(typed string) (l location) {
	if typed == "" {
		return location{err: errs.E(errs.Invalid, "", "", "the path is empty")}
	}
	if !filepath.IsAbs(typed) {
		dir, err := os.Getwd()
		if err != nil {
			return location{err: err}
		}
		typed = dir + "/" + typed // Join would cancel ".." against a link
	}
	l.target = "/"
	for rest := strings.TrimRight(typed, "/"); rest != ""; {
		var name string
		if name, rest, _ = strings.Cut(rest, "/"); name == ".." {
			l.detours = append(l.detours, l.target)
		}
		l.target = filepath.Join(l.target, name)
		info, err := os.Lstat(l.target)
		if err != nil || info.Mode()&fs.ModeSymlink == 0 {
			l.err = cmp.Or(l.err, err)
			continue
		}
		to, err := os.Readlink(l.target)
		if len(l.links) == maxLinks {
			err = errs.Wrap(syscall.ELOOP, "follow", typed)
		}
		if l.err = cmp.Or(l.err, err); err != nil {
			continue
		}
		if rest == "" {
			l.name = cmp.Or(l.name, l.target)
		}
		l.links, l.target, rest = append(l.links, l.target), filepath.Dir(l.target), to+"/"+rest
		if filepath.IsAbs(to) {
			l.target = "/"
		}
	}
	l.name = cmp.Or(l.name, l.target)
	return l
}

// shared turns a path of this machine into one of the control API. It returns nil outside the mount.
func (in *invocation) shared(local string) []byte {
	if rest, ok := strings.CutPrefix(local+"/", in.mount+"/"); ok {
		return []byte(filepath.Join("/", rest))
	}
	return nil
}

// local is the reverse of shared.
func local(mount string, shared []byte) string {
	if len(shared) == 0 {
		return ""
	}
	return filepath.Join(mount, string(shared))
}
