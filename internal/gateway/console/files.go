package console

import (
	"errors"
	"io/fs"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	// entriesPerPage is how many entries of a directory one response holds.
	entriesPerPage = 100
	// privateMode is for new files that usually hold passwords.
	privateMode = 0o600
)

// fileRequest is a request about a path.
type fileRequest struct {
	*request
	view *sharefs.View
	path filePath
}

// onFiles returns a handler that acts as the session's user on the parameter "path". Errors begin with op.
func onFiles(op string, handle func(*fileRequest) (any, error)) handler {
	return func(r *request) (any, error) {
		p, err := parsePath(r.query.Get("path"))
		if err != nil {
			return nil, err
		}
		who, err := r.server.cfg.Users.Who(r.ctx, r.cred)
		if err != nil {
			return nil, err
		}
		result, err := handle(&fileRequest{r, r.server.cfg.Files.As(who).WithUmask(sharefs.UsualUmask), p})
		return result, errs.Wrap(err, op, strconv.Quote(strings.TrimSuffix(r.server.cfg.Mount+p.String(), "/")))
	}
}

// resolve follows the symbolic links in the request's path, and returns the file and its real path. It is only for reading.
func (r *fileRequest) resolve() (sharefs.File, filePath, error) {
	return r.view.Resolve(r.ctx, strings.Join(r.path, "/"))
}

// walk returns the file at p, and refuses every symbolic link: whoever owns a directory on the way could otherwise
// turn a change that the user has confirmed against any file that the user may write.
func (r *fileRequest) walk(p filePath) (sharefs.File, error) {
	f, err := r.view.Reach(r.ctx, p)
	if link, ok := errors.AsType[*sharefs.LinkError](err); ok {
		err = errs.E(errs.NotDir, "", "", "%q is a symbolic link, and the console changes nothing through links", r.server.cfg.Mount+filePath(link.Names).String())
	}
	return f, err
}

// parent returns the directory of p, and p's last name.
func (r *fileRequest) parent(p filePath) (dir sharefs.File, name string, err error) {
	if len(p) == 0 {
		return dir, "", errs.E(errs.Invalid, "", "", "it is the root of the file system")
	}
	dir, err = r.walk(p[:len(p)-1])
	return dir, p[len(p)-1], err
}

// lstat is walk, except that the last name may be a symbolic link, which it returns.
func (r *fileRequest) lstat(p filePath) (sharefs.File, error) {
	if len(p) == 0 {
		return r.view.Root(r.ctx)
	}
	dir, name, err := r.parent(p)
	if err != nil {
		return dir, err
	}
	return r.view.Lookup(r.ctx, dir.ID, name)
}

type listing struct {
	Entries  []entry `json:"entries"`
	More     bool    `json:"more"`
	Total    uint64  `json:"total"`
	Writable bool    `json:"writable"`
	Snapshot string  `json:"snapshot,omitempty"` // that the directory belongs to; encoded
	Live     string  `json:"live,omitempty"`     // the directory outside that snapshot; encoded
}

type entry struct {
	Name     string    `json:"name"` // encoded
	Type     string    `json:"type"`
	Size     uint64    `json:"size"`
	Mode     string    `json:"mode"`
	Owner    string    `json:"owner"`
	Modified time.Time `json:"modified"`
}

func typeOf(f sharefs.File) string {
	switch {
	case f.IsRegular():
		return "file"
	case f.IsDir():
		return "directory"
	case f.IsSymlink():
		return "link"
	}
	return "other"
}

// listFiles returns one page of the names that begin with the parameter "prefix" and follow the parameter "after".
// For a path with a symbolic link it returns the real path instead, so that the page shows where its buttons act.
func listFiles(r *fileRequest) (any, error) {
	dir, resolved, err := r.resolve()
	if err != nil {
		return nil, err
	}
	if !slices.Equal(resolved, r.path) {
		return map[string]string{"redirect": resolved.encoded()}, nil
	}
	access, err := r.view.Access(r.ctx, dir.ID)
	if err != nil {
		return nil, err
	}
	list := listing{Entries: []entry{}, Total: dir.Size, Writable: access&unix.W_OK != 0}
	if snapshot, live, ok := r.path.live(); ok && dir.ID.Snapshot != 0 {
		list.Snapshot, list.Live = encodeName(snapshot), live.encoded()
	}
	prefix := r.query.Get("prefix")
	err = r.view.Names(r.ctx, dir.ID, max(r.query.Get("after"), nameBefore(prefix)), true, func(name string, f sharefs.File) bool {
		if !strings.HasPrefix(name, prefix) {
			return false
		}
		if list.More = len(list.Entries) == entriesPerPage; !list.More {
			list.Entries = append(list.Entries, entry{encodeName(name), typeOf(f), f.Size, fs.FileMode(f.Mode).Perm().String()[1:],
				r.server.cfg.Users.Name(f.Uid), time.Unix(0, f.Mtime)})
		}
		return !list.More
	})
	return list, err
}

// nameBefore returns a bound such that exactly the names from name on are greater.
func nameBefore(name string) string {
	last := len(name) - 1
	if last < 0 || name[last] == 0 {
		return name[:max(last, 0)]
	}
	return name[:last] + string([]byte{name[last] - 1}) + strings.Repeat("\xff", max(unix.NAME_MAX-len(name), 0))
}

func makeDir(r *fileRequest) (any, error) {
	dir, err := r.walk(r.path)
	if err != nil {
		return nil, err
	}
	made, err := r.view.Mkdir(r.ctx, dir.ID, r.query.Get("name"), sharefs.DirMode)
	if err != nil {
		return nil, err
	}
	return outcome{Text: "the folder was created"}, r.view.Sync(r.ctx, made.ID)
}

func removeFile(r *fileRequest) (any, error) {
	dir, name, err := r.parent(r.path)
	if err == nil {
		err = r.view.Remove(r.ctx, dir.ID, name)
	}
	if err != nil {
		return nil, err
	}
	return outcome{Text: "deleted"}, r.view.Sync(r.ctx, dir.ID)
}

// absent reports whether an error says that a path does not exist for the user.
func absent(err error) bool {
	return errs.Has(err, errs.NotFound) || errs.Has(err, errs.NotDir) || errors.Is(err, syscall.EACCES)
}
