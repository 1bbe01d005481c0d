package s3

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	// batchSize is how many entries a listing holds for each directory that it is in. sharefs fetches
	// as many attributes at first.
	batchSize = 128
	// recordReaders is how many records a listing reads at once. Each may take a round trip to the leader.
	recordReaders = 16
)

// page collects one page of a listing, in the byte order of keys. Its cost depends on its size and on
// the depth of the tree, not on the number of keys before it.
type page struct {
	bucket            bucket
	prefix, delimiter string
	limit             int
	publicOnly        bool // it omits what not everybody may read

	after     string // the last key or group of the previous page, then of this one
	objects   []entry
	groups    []string // common prefixes
	truncated bool
}

// entry is a listed object. The record of a file is read after the walk.
type entry struct {
	key    string
	parent sharefs.ID
	object
}

// child is an entry of a directory.
type child struct {
	name string
	file sharefs.File
}

// errFull ends the walk.
var errFull = errors.New("the page is full")

func (p *page) fill(ctx context.Context) error {
	path := p.prefix[:strings.LastIndexByte(p.prefix, '/')+1]
	var k key
	if path != "" {
		var err error
		if k, err = parseKey(path); err != nil || path == rootKey {
			return nil // no key has such a prefix
		}
	}
	t, err := p.bucket.descend(ctx, k.names)
	if err == nil && len(t) <= len(k.names) {
		return p.refuseLink(ctx, k)
	} else if err != nil || p.limit == 0 {
		return err
	}
	err = p.visitDir(ctx, path, t.last())
	if p.truncated = err == errFull; err != nil && !p.truncated {
		return err
	}
	var readers errgroup.Group
	readers.SetLimit(recordReaders)
	for i := range p.objects {
		if e := &p.objects[i]; !e.file.IsDir() {
			readers.Go(func() error { return p.describeFile(ctx, e) })
		}
	}
	err = readers.Wait()
	p.objects = slices.DeleteFunc(p.objects, func(e entry) bool { return e.key == "" })
	return err
}

// refuseLink refuses to list a path that is no directory if it leads through a symbolic link. The user expects the
// files of the link's target, and a client that mirrors them would delete its copies.
func (p *page) refuseLink(ctx context.Context, k key) error {
	_, err := p.bucket.view.Reach(ctx, k.names)
	if link, ok := errors.AsType[*sharefs.LinkError](err); ok {
		return conflict(strings.Join(link.Names, "/"), "is a symbolic link, which S3 does not follow. List its target")
	} else if gone(err) || errs.Has(err, errs.NotDir) {
		return nil
	}
	return err
}

// describeFile reads an entry's record, and clears its key if the file was deleted meanwhile.
func (p *page) describeFile(ctx context.Context, e *entry) error {
	return retry(func() (err error) {
		if e.object, err = p.bucket.describe(ctx, e.file); !gone(err) {
			return err
		}
		// If the file was replaced, its key has existed all along.
		f, lookupErr := p.bucket.view.Lookup(ctx, e.parent, e.key[strings.LastIndexByte(e.key, '/')+1:])
		if gone(lookupErr) || lookupErr == nil && !f.IsRegular() {
			e.key = ""
			return nil
		}
		e.file = f
		return cmp.Or(lookupErr, err)
	})
}

// groupOf returns the common prefix that stands for key, or "".
func groupOf(key, prefix, delimiter string) string {
	if rest, ok := strings.CutPrefix(key, prefix); ok && delimiter != "" {
		if i := strings.Index(rest, delimiter); i >= 0 {
			return key[:len(prefix)+i+len(delimiter)]
		}
	}
	return ""
}

func (p *page) full() bool { return len(p.objects)+len(p.groups) == p.limit }

func (p *page) addGroup(group string) error {
	if group <= p.after {
		return nil
	} else if p.full() {
		return errFull
	}
	p.groups, p.after = append(p.groups, group), group
	return nil
}

func (p *page) addObject(e entry) error {
	if e.key <= p.after {
		return nil
	} else if group := groupOf(e.key, p.prefix, p.delimiter); group != "" {
		return p.addGroup(group)
	} else if p.full() {
		return errFull
	}
	p.objects, p.after = append(p.objects, e), e.key
	return nil
}

// visitDir adds the keys that start with path, which is empty or ends in a slash.
func (p *page) visitDir(ctx context.Context, path string, dir sharefs.File) (err error) {
	if path < p.after && !strings.HasPrefix(p.after, path) {
		return nil
	} else if group := groupOf(path, p.prefix, p.delimiter); group != "" {
		return p.addGroup(group)
	} else if len(path) > maxKey {
		return refuse(http.StatusBadRequest, "KeyTooLongError", "The directory %.100q... has a path of more than %d bytes.", path, maxKey)
	}
	if path > p.after && strings.HasPrefix(path, p.prefix) {
		var o object
		if o, err = p.bucket.describe(ctx, dir); err == nil && o.exists() {
			err = p.addObject(entry{key: path, object: o})
		}
	}
	if err == nil {
		err = p.visitChildren(ctx, path, dir.ID)
	}
	if errs.Has(err, errs.Permission) { // a client that mirrors the bucket would take an omission for a deletion
		return refuse(http.StatusForbidden, "AccessDenied", "The key's user may not list the directory %q.", p.bucket.Name+"/"+path)
	} else if gone(err) {
		return nil
	}
	return err
}

// visitChildren visits a directory's entries in the order of their keys. That differs from the order
// of names: directory "a" has the keys "a/...", which come after "a.txt".
func (p *page) visitChildren(ctx context.Context, path string, dir sharefs.ID) error {
	var waiting []child // directories whose keys are still ahead; the last one is next
	visitBefore := func(name string, all bool) error {
		for len(waiting) > 0 {
			d := waiting[len(waiting)-1]
			if !all && d.name+"/" > name {
				break
			}
			waiting = waiting[:len(waiting)-1]
			if err := p.visitDir(ctx, path+d.name+"/", d.file); err != nil {
				return err
			}
		}
		return nil
	}
	err := p.eachChild(ctx, path, dir, func(c child) error {
		switch err := visitBefore(c.name, false); {
		case err != nil || c.name == stagingName || !c.file.Transferable() || p.publicOnly && !worldReadable(c.file):
			return err
		case c.file.IsDir():
			waiting = append(waiting, c)
			return nil
		}
		return p.addObject(entry{path + c.name, dir, object{file: c.file}})
	})
	if err != nil {
		return err
	}
	return visitBefore("", true)
}

// eachChild calls visit, in the order of names, for the entries that match the prefix and may have keys after p.after.
func (p *page) eachChild(ctx context.Context, path string, dir sharefs.ID, visit func(child) error) error {
	namePrefix := p.prefix[min(len(path), len(p.prefix)):]
	from := namePrefix
	if rest, ok := strings.CutPrefix(p.after, path); ok {
		from = max(from, rest)
	}
	// Of the names up to from, only these can still have keys: for "a.b/c", they are "a" and "a.b".
	first, _, inside := strings.Cut(from, "/")
	for n := 1; n <= len(first); n++ {
		name := first[:n]
		if n < len(first) && first[n] > '/' || !strings.HasPrefix(name, namePrefix) || checkName(name) != nil {
			continue
		}
		f, err := p.bucket.view.Lookup(ctx, dir, name)
		if err == nil && (name != ".snapshot" || f.ID.Snapshot == dir.Snapshot) { // a volume's snapshots are not listed
			err = visit(child{name, f})
		}
		if err != nil && !gone(err) {
			return err
		}
	}
	if from = first; inside {
		from += "/"
	}
	for more := true; more; {
		var batch []child
		err := p.bucket.view.Names(ctx, dir, from, true, func(name string, f sharefs.File) bool {
			if !strings.HasPrefix(name, namePrefix) {
				return false
			}
			batch = append(batch, child{name, f})
			return len(batch) < batchSize
		})
		if err != nil {
			return err
		}
		for _, c := range batch {
			if err := visit(c); err != nil {
				return err
			}
			from = c.name
		}
		more = len(batch) == batchSize
	}
	return nil
}
