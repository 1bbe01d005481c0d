package appfiles

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
)

// The record is a file in the volume with one line for each copied name.
const (
	recordName = ".unum-copied"
	recordLine = "%q %q %d %d %o\n"
)

// update brings the volume at dir up to date.
func update(ctx context.Context, dir string, sources map[string]*source, dryRun bool) (_ []string, err error) {
	p := &plan{dir: dir, sources: sources, copied: map[string]state{}}
	if !dryRun {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return nil, err
		}
	}
	if p.volume, err = os.OpenRoot(dir); err == nil {
		defer p.volume.Close()
		err = p.readRecord()
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, top := range slices.Sorted(maps.Keys(sources)) {
		if err := p.add(ctx, top); err != nil {
			return nil, err
		}
	}
	p.remarks = append(p.remarks, "relative paths are kept in "+dir+": your edits are copied there, but what the application writes is not copied back")
	if dryRun {
		return p.remarks, nil
	}
	for _, s := range p.steps {
		if err := cmp.Or(ctx.Err(), p.do(s)); err != nil {
			return nil, err
		}
	}
	return p.remarks, p.writeRecord()
}

func (p *plan) readRecord() error {
	f, err := p.volume.OpenFile(recordName, readFlags, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	p.copied = parseRecord(f)
	return nil
}

// parseRecord skips damaged lines. A file without a line is never replaced.
func parseRecord(r io.Reader) map[string]state {
	copied := map[string]state{}
	for lines := bufio.NewScanner(r); lines.Scan(); {
		var name string
		var s state
		if _, err := fmt.Sscanf(lines.Text(), recordLine, &name, &s.Sum, &s.Size, &s.Time, &s.Mode); err == nil && filepath.IsLocal(name) {
			copied[name] = s
		}
	}
	return copied
}

func (p *plan) writeRecord() error {
	var b bytes.Buffer
	for name, s := range p.copied {
		fmt.Fprintf(&b, recordLine, name, s.Sum, s.Size, s.Time, uint32(s.Mode))
	}
	return p.replace(recordName, func(tmp string) error { return p.write(tmp, &b) })
}

// replace has create make a file, and gives it its name.
func (p *plan) replace(name string, create func(tmp string) error) error {
	tmp := recordName + "." + rand.Text()
	err := create(tmp)
	if err == nil {
		err = p.volume.Rename(tmp, name)
	}
	if err != nil {
		_ = p.volume.Remove(tmp) // if it exists
	}
	return err
}

func (p *plan) write(name string, r io.Reader) error {
	f, err := p.volume.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, r)
	return errors.Join(err, f.Close())
}

// refuseLinks keeps one container from redirecting a copy into the files of another.
func (p *plan) refuseLinks(name string) error {
	for ; name != "."; name = filepath.Dir(name) {
		if _, err := p.volume.Readlink(name); err == nil {
			return errs.E(errs.Exists, "", "", "the application has made %s a symbolic link", filepath.Join(p.dir, name))
		}
	}
	return nil
}

func (p *plan) do(s step) error {
	if err := p.refuseLinks(filepath.Dir(s.name)); err != nil {
		return err
	}
	if s.local == "" {
		if err := p.volume.Remove(s.name); !errors.Is(err, syscall.ENOTEMPTY) {
			return err
		}
		return nil
	}
	info, err := os.Lstat(s.local)
	if err := cmp.Or(err, p.volume.MkdirAll(filepath.Dir(s.name), 0o755)); err != nil {
		return err
	}
	if s.modeOnly {
		if err := p.refuseLinks(s.name); err != nil {
			return err
		}
		return p.volume.Chmod(s.name, modeOf(info))
	}
	return p.replace(s.name, func(tmp string) error {
		if err := p.create(tmp, s.local, info); err != nil || os.Geteuid() != 0 {
			return err
		}
		if old, err := p.volume.Lstat(s.name); err == nil { // the application may have chosen the owner
			info = old
		}
		st := info.Sys().(*syscall.Stat_t)
		return p.volume.Lchown(tmp, int(st.Uid), int(st.Gid))
	})
}

// modeOf drops a program's set-ID bits, and keeps a directory open for later copies.
func modeOf(info fs.FileInfo) fs.FileMode {
	if info.IsDir() {
		return info.Mode() | 0o700
	}
	return info.Mode().Perm()
}

func (p *plan) create(name, local string, info fs.FileInfo) error {
	if info.IsDir() {
		return cmp.Or(p.volume.Mkdir(name, 0o700), p.volume.Chmod(name, modeOf(info)))
	} else if target, err := os.Readlink(local); err == nil {
		return p.volume.Symlink(target, name)
	}
	f, err := os.OpenFile(local, readFlags, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	return cmp.Or(p.write(name, f), p.volume.Chmod(name, modeOf(info)), p.volume.Chtimes(name, info.ModTime(), info.ModTime()))
}
