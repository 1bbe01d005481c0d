package s3

import (
	"context"
	"net/http"
	"strings"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	// maxNewKey is the length in bytes of the longest key that a client can create. It is S3's limit.
	maxNewKey = 1024
	// maxKey is the length in bytes of the longest key of an existing file. It is Linux's limit for a path.
	maxKey = 4096
	// maxAttempts is how often an operation starts over because another client removed what it had looked up.
	maxAttempts = 16
)

// key is an object's path in its share.
type key struct {
	text  string
	names []string
	isDir bool // text ends in a slash
}

// rootKey names the share's root. s3fs keeps the attributes of its mount point there. It exists only after a
// client has put it, and is never listed.
const rootKey = "/"

func (k key) parents() []string { return k.names[:max(0, len(k.names)-1)] }
func (k key) name() string      { return k.names[len(k.names)-1] }

// parseKey refuses a key that no file can have. It never cleans one: two keys must not name one file.
func parseKey(text string) (key, error) {
	if len(text) > maxKey {
		return key{}, refuse(http.StatusBadRequest, "KeyTooLongError", "The key has more than %d bytes.", maxKey)
	}
	if text == rootKey {
		return key{text: text, isDir: true}, nil
	}
	path, isDir := strings.CutSuffix(text, "/")
	k := key{text, strings.Split(path, "/"), isDir}
	for _, name := range k.names {
		if err := checkName(name); err != nil {
			return key{}, err
		}
	}
	return k, nil
}

var errLongName = refuse(http.StatusBadRequest, "KeyTooLongError", "A key is a path, and each name in it can have at most %d bytes.", meta.MaxName)

func checkName(name string) error {
	switch {
	case len(name) > meta.MaxName:
		return errLongName
	case name == "", name == ".", name == "..", strings.Contains(name, "\x00"):
		return invalid("A key is a path. It cannot start with a slash, or contain `//`, a NUL byte, or `.` or `..` as a name.")
	case name == stagingName:
		return invalid("The name %s is reserved for multipart uploads.", stagingName)
	}
	return nil
}

// checkNew refuses to create a key that would break other clients' listings.
func (k key) checkNew() error {
	if len(k.text) > maxNewKey {
		return refuse(http.StatusBadRequest, "KeyTooLongError", "The key has more than %d bytes.", maxNewKey)
	}
	if !fitsXML(k.text) {
		return invalid("A new key must be UTF-8, without control characters other than tab, line feed and carriage return.")
	}
	return nil
}

// fitsXML reports whether XML 1.0 can carry s.
func fitsXML(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool {
		return r < ' ' && r != '\t' && r != '\n' && r != '\r' || r == 0xfffe || r == 0xffff
	})
}

func conflict(path, problem string) error {
	return refuse(http.StatusConflict, "KeyConflict", "%q %s.", path, problem)
}

// gone reports whether err means that a name or a file is not there, or no longer.
func gone(err error) bool { return errs.Has(err, errs.NotFound) || errs.Has(err, errs.Stale) }

// retry repeats an operation while files that it has looked up disappear.
func retry(do func() error) error {
	for range maxAttempts {
		if err := do(); !gone(err) {
			return err
		}
	}
	return refuse(http.StatusServiceUnavailable, "SlowDown", "Other clients keep changing this path.")
}

// trail holds the directories on a path, from the share's root down.
type trail []sharefs.File

func (t trail) last() sharefs.File { return t[len(t)-1] }

// descend follows names for as long as they exist and are directories. It follows no symbolic link.
// The whole path exists if the trail is longer than names.
func (b bucket) descend(ctx context.Context, names []string) (trail, error) {
	root, err := b.view.Root(ctx)
	if gone(err) {
		return nil, refuse(http.StatusNotFound, "NoSuchBucket", "The share's directory has been removed.")
	} else if err != nil {
		return nil, err
	}
	t := trail{root}
	for _, name := range names {
		f, err := b.view.Lookup(ctx, t.last().ID, name)
		if gone(err) || err == nil && !f.IsDir() {
			break
		} else if err != nil {
			return nil, err
		}
		t = append(t, f)
	}
	return t, nil
}

// find returns the file or directory that has a key, and its parents.
func (b bucket) find(ctx context.Context, k key) (sharefs.File, trail, error) {
	t, err := b.descend(ctx, k.parents())
	if err != nil {
		return sharefs.File{}, nil, err
	}
	if k.text == rootKey {
		return t.last(), t, nil
	}
	if len(t) < len(k.names) {
		return sharefs.File{}, t, errNoSuchKey
	}
	f, err := b.view.Lookup(ctx, t.last().ID, k.name())
	if gone(err) || err == nil && !(k.isDir && f.IsDir() || !k.isDir && f.IsRegular()) {
		return sharefs.File{}, t, errNoSuchKey
	}
	return f, t, err
}

// makeDirs returns the trail of names, and creates what is missing as implied directories.
// After an error the trail leads as far as it got.
func (b bucket) makeDirs(ctx context.Context, names []string) (trail, error) {
	t, err := b.descend(ctx, names)
	for err == nil && len(t) <= len(names) {
		var dir sharefs.File
		name := names[len(t)-1]
		if dir, err = b.view.Mkdir(ctx, t.last().ID, name, sharefs.DirMode); err == nil {
			err = b.view.SetXattr(ctx, dir.ID, recordName, implied(dir).encode())
		} else if errs.Has(err, errs.Exists) {
			if dir, err = b.view.Lookup(ctx, t.last().ID, name); err == nil && !dir.IsDir() {
				err = conflict(strings.Join(names[:len(t)], "/"), "is not a directory")
			}
		}
		if err == nil {
			t = append(t, dir)
		}
	}
	return t, err
}

// prune removes the empty implied directories at the end of a trail. A directory that it cannot remove stays.
// So does one whose mode or owner has changed: the next write would create it again without that protection.
func (b bucket) prune(ctx context.Context, t trail, names []string) {
	for i := len(t) - 1; i > 0; i-- {
		r, err := b.readRecord(ctx, t[i].ID)
		if err != nil || r.Implied != implied(t[i]).Implied || b.view.Rmdir(ctx, t[i-1].ID, names[i-1]) != nil {
			return
		}
	}
}

// sync makes the changes on a trail durable, through the deepest directory that still exists.
func (b bucket) sync(ctx context.Context, t trail) (err error) {
	for i := len(t) - 1; i >= 0; i-- {
		if err = b.view.Sync(ctx, t[i].ID); !gone(err) {
			break
		}
	}
	return err
}
