package conflict

import (
	"cmp"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
)

// files maps names to contents. "->x" is a link. The conflict is between f and its copy c.
type files map[string]string

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func setUp(t *testing.T, all files) Conflict {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	for name, content := range all {
		path := filepath.Join(dir, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		if to, ok := strings.CutPrefix(content, "->"); ok {
			must(t, os.Symlink(to, path))
		} else {
			must(t, os.WriteFile(path, []byte(content), 0o600))
		}
	}
	return Conflict{Path: dir + "/f", Copy: dir + "/c", Kind: localcopy.BothChanged}
}

func expect(t *testing.T, c Conflict, want files) {
	t.Helper()
	dir, got := filepath.Dir(c.Path), files{}
	must(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if to, err := os.Readlink(path); err == nil {
			got[path[len(dir)+1:]] = "->" + to
		} else if content, err := os.ReadFile(path); err == nil {
			got[path[len(dir)+1:]] = string(content)
		}
		return err
	}))
	if !maps.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func ancestor(text string) func() ([]byte, error) {
	return func() ([]byte, error) {
		if text == "" {
			return nil, errs.NotFound.Err()
		}
		return []byte(text), nil
	}
}

const (
	abc, theirText, myText = "a\nb\nc\n", "A\nb\nc\n", "a\nb\nC\n"
	theirDB, myDB          = sqliteMagic + "theirs", sqliteMagic + "mine"
)

func TestResolve(t *testing.T) {
	texts := files{"f": theirText, "c": myText}
	databases := files{"f": theirDB, "f-wal": "t", "f-shm": "t", "c": myDB, "c-journal": "m"}
	for name, tt := range map[string]struct {
		choice        Choice
		kind          localcopy.Kind
		noCopy        bool
		base          string
		before, after files // without after, it must fail and change nothing
	}{
		"both":                   {choice: Both, before: texts, after: texts},
		"mine":                   {choice: Mine, before: texts, after: files{"f": myText}},
		"theirs":                 {choice: Theirs, before: texts, after: files{"f": theirText}},
		"merge":                  {choice: Merge, base: abc, before: texts, after: files{"f": "A\nb\nC\n"}},
		"merge repeated":         {choice: Merge, base: abc, before: files{"f": "A\nb\nC\n", "c": myText}, after: files{"f": "A\nb\nC\n"}},
		"CRLF, no final newline": {choice: Merge, base: "a\r\nb\r\nc", before: files{"f": "\xe4\r\nb\r\nc", "c": "a\r\nb\r\nC"}, after: files{"f": "\xe4\r\nb\r\nC"}},
		"final newline removed":  {choice: Merge, base: abc, before: files{"f": theirText, "c": "a\nb\nc"}, after: files{"f": "A\nb\nc"}},
		"final newline added":    {choice: Merge, base: "a\nb\nc", before: files{"f": "A\nb\nc", "c": abc + ".\n"}, after: files{"f": theirText + ".\n"}},
		"append to an open line": {choice: Merge, base: abc, before: files{"f": "a\nb\nc", "c": abc + "d\n"}},
		"overlap":                {choice: Merge, base: abc, before: files{"f": theirText, "c": "X\nb\nc\n"}},
		"binary":                 {choice: Merge, base: abc, before: files{"f": "\x01\nb\nc\n", "c": myText}},
		"no ancestor":            {choice: Merge, before: files{"f": "", "c": myText}},
		"merge through a link":   {choice: Merge, base: abc, before: files{"f": "->x", "x": theirText, "c": myText}},
		"merge databases":        {choice: Merge, base: abc, before: databases},
		"my database":            {choice: Mine, before: databases, after: files{"f": myDB, "f-journal": "m"}},
		"their database":         {choice: Theirs, before: databases, after: files{"f": theirDB, "f-wal": "t", "f-shm": "t"}},
		"my log alone":           {choice: Mine, before: files{"f": theirDB, "c-wal": "m"}},
		"their log alone":        {choice: Mine, before: files{"f-wal": "t", "c": myDB}, after: files{"f": myDB}},
		"copy removed, mine":     {choice: Mine, before: files{"f": "t"}},
		"copy removed, theirs":   {choice: Theirs, before: files{"f": "t"}, after: files{"f": "t"}},
		"only the copy is left":  {choice: Theirs, before: files{"c": "m"}},
		"my link":                {choice: Mine, before: files{"f": "t", "c": "->x"}, after: files{"f": "->x"}},
		"their link":             {choice: Mine, before: files{"f": "->x", "x": "x", "c": "m"}, after: files{"f": "m", "x": "x"}},
		"my directory":           {choice: Mine, before: files{"f": "t", "c/x": "m"}, after: files{"f/x": "m"}},
		"lose my directory":      {choice: Theirs, before: files{"f": "t", "c/x": "m"}},
		"lose their directory":   {choice: Mine, before: files{"f/x": "t", "c": "m"}},
		"removed there, mine":    {choice: Mine, kind: localcopy.RemovedThere, before: files{"c": "m"}, after: files{"f": "m"}},
		"removed there, theirs":  {choice: Theirs, kind: localcopy.RemovedThere, before: files{"c": "m"}, after: files{}},
		"name taken since":       {choice: Mine, kind: localcopy.RemovedThere, before: texts},
		"name in use, no copy":   {choice: Theirs, kind: localcopy.RemovedThere, noCopy: true, before: files{"f": "x"}},
		"removed here, mine":     {choice: Mine, kind: localcopy.RemovedHere, noCopy: true, before: files{"f": theirDB, "f-wal": "t"}, after: files{}},
		"removed here, theirs":   {choice: Theirs, kind: localcopy.RemovedHere, noCopy: true, before: texts, after: texts},
		"attributes, mine":       {choice: Mine, kind: localcopy.AttributesDiffer, noCopy: true, before: texts},
	} {
		t.Run(name, func(t *testing.T) {
			c := setUp(t, tt.before)
			if c.Kind = cmp.Or(tt.kind, c.Kind); tt.noCopy {
				c.Copy = ""
			}
			if err := c.Resolve(t.Context(), tt.choice, ancestor(tt.base)); (err == nil) != (tt.after != nil) {
				t.Errorf("error: %v", err)
			}
			if tt.after == nil {
				tt.after = tt.before
			}
			expect(t, c, tt.after)
		})
	}
}

func TestPermissionsStay(t *testing.T) {
	// user::rwx, user:7:r--, group::---, mask::r-x, other::---
	const acl = "\x02\x00\x00\x00\x01\x00\x07\x00\xff\xff\xff\xff\x02\x00\x04\x00\x07\x00\x00\x00" +
		"\x04\x00\x00\x00\xff\xff\xff\xff\x10\x00\x05\x00\xff\xff\xff\xff\x20\x00\x00\x00\xff\xff\xff\xff"
	for _, want := range []string{"", acl} {
		for _, choice := range []Choice{Mine, Merge} {
			c := setUp(t, files{"f": theirText, "c": myText})
			must(t, os.Chmod(c.Path, 0o750))
			if want != "" && unix.Setxattr(c.Path, meta.AccessList, []byte(want), 0) != nil {
				testenv.Missing(t, "needs ACLs in the temporary directory")
			}
			must(t, c.Resolve(t.Context(), choice, ancestor(abc)))
			info, err := os.Stat(c.Path)
			must(t, err)
			if got, err := readACL(c.Path); err != nil || got != want || info.Mode() != 0o750 {
				t.Errorf("choice %d: mode %v, ACL %q, %v", choice, info.Mode(), got, err)
			}
		}
	}
}

func TestChangeDuringMerge(t *testing.T) {
	for _, name := range []string{"f", "c"} {
		all := files{"f": theirText, "c": myText}
		c := setUp(t, all)
		all[name] += "new\n"
		err := c.Resolve(t.Context(), Merge, func() ([]byte, error) {
			return []byte(abc), os.WriteFile(filepath.Join(filepath.Dir(c.Path), name), []byte(all[name]), 0o600)
		})
		late := swapIn(c.Path, []byte("before a change at the last moment"), nil)
		if !errs.Has(err, errs.Busy) || !errs.Has(late, errs.Busy) {
			t.Errorf("%s changed: %v, %v", name, err, late)
		}
		expect(t, c, all)
	}
}

func TestLockedDatabase(t *testing.T) {
	all := files{"f": "t", "f.wal": "t", "c": "m", "c.wal": "m"}
	for name := range all {
		c := setUp(t, all)
		c.Suffixes = []string{".wal"}
		f, err := os.Open(filepath.Join(filepath.Dir(c.Path), name))
		must(t, err)
		must(t, unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: 1 << 30, Len: 1}))
		if err := c.Resolve(t.Context(), Mine, nil); !errs.Has(err, errs.Busy) {
			t.Errorf("%s is locked: %v", name, err)
		}
		expect(t, c, all)
		must(t, f.Close())
	}
}

func TestInterruptedDatabase(t *testing.T) {
	c := setUp(t, files{"f": theirDB, "f-wal": "t", "f-shm/obstacle": "", "c": myDB, "c-wal": "m", "c-shm": "m"})
	for _, choice := range []Choice{Mine, Theirs} {
		if c.Resolve(t.Context(), choice, nil) == nil {
			t.Fatalf("choice %d succeeded", choice)
		}
	}
	must(t, os.RemoveAll(c.Path+"-shm"))
	expect(t, c, files{"f": placeholder, "f-wal": "m", "c": myDB, "c-wal": "m", "c-shm": "m"})
	must(t, c.Resolve(t.Context(), Mine, nil))
	expect(t, c, files{"f": myDB, "f-wal": "m", "f-shm": "m"})
}

func TestDirectoryReplacedByLink(t *testing.T) {
	all := files{"dir": "->private", "private/f": "x"}
	top := setUp(t, all)
	c := Conflict{Path: filepath.Dir(top.Path) + "/dir/f", Kind: localcopy.RemovedHere}
	if c.Resolve(t.Context(), Mine, nil) == nil {
		t.Error("followed the link")
	}
	expect(t, top, all)
}

func TestMergeHintNamesTheFile(t *testing.T) {
	for _, mine := range []string{"overlapping\n", "\x00"} {
		c := setUp(t, files{"f": theirText, "c": mine})
		if err := c.Resolve(t.Context(), Merge, ancestor(abc)); err == nil || !strings.Contains(err.Error(), "show '"+c.Path+"';") {
			t.Errorf("%q: %v", mine, err)
		}
	}
}
