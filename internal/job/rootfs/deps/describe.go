package deps

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/job/jobapi"
)

const (
	// maxWords bounds the words of a shell's command that are looked for among the programs.
	maxWords = 64
	// maxScript is how much of a shell's script is looked through for them, in bytes.
	maxScript = 16 << 10
)

// Describe returns the likeness of a command. It returns nil if this machine cannot give another
// what the command needs: it lacks that itself, or has it from a file server.
func Describe(p *jobapi.Program) *jobapi.Likeness {
	path := program(p)
	if path == "" || lacking(p, path) != "" {
		return nil
	}
	d := &describer{p: p, seen: map[string]bool{}}
	if cwd := filepath.Clean(string(p.Cwd)); !p.CwdGone && cwd != "/" && !jobapi.IsOwn(cwd) {
		if d.Dir = directory(cwd); d.Dir == "" {
			return nil
		}
	}
	if home := p.Getenv("HOME"); filepath.IsAbs(home) && home != "/" && !jobapi.IsOwn(filepath.Clean(home)) && namesHome(p.Argv[1:], home) {
		d.Home = directory(home)
	}
	d.add(path, true)
	if isShell(path) {
		if i := slices.IndexFunc(p.Argv[1:], func(a []byte) bool { return len(a) > 1 && a[0] == '-' && a[1] != '-' && slices.Contains(a, 'c') }); i >= 0 {
			d.commands(joined(p.Argv[i+2:]))
		}
	}
	if d.served {
		return nil
	}
	return &d.Likeness
}

// namesHome reports whether arguments lead into the home directory, as they are or through a shell.
func namesHome(args [][]byte, home string) bool {
	text := joined(args)
	return slices.ContainsFunc([]string{strings.TrimSuffix(home, "/") + "/", home + " ", "~/", "$HOME", "${HOME"}, func(s string) bool { return strings.Contains(text, s) })
}

func joined(words [][]byte) string {
	var b strings.Builder
	for _, w := range words {
		if b.Len() < maxScript {
			b.Write(w)
			b.WriteByte(' ')
		}
	}
	return b.String()
}

// describer collects a likeness.
type describer struct {
	jobapi.Likeness
	p      *jobapi.Program
	seen   map[string]bool // paths, and names that were looked for
	words  int
	served bool // one of the files is not lent
	loader loader
}

// add notes a file and all that it is run by or linked with. With deep, also the programs that it names if it is a shell's script.
func (d *describer) add(path string, deep bool) {
	var st unix.Stat_t
	if d.seen[path] || len(d.seen) >= jobapi.MaxStamps {
		return
	}
	if d.seen[path] = true; unix.Stat(path, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return
	}
	if clean := filepath.Clean(path); !jobapi.IsOwn(clean) {
		d.Files = append(d.Files, jobapi.Stamp{Path: path, Size: st.Size, Time: st.Mtim.Sec})
		if !Lent(path, &st) {
			real, _ := filepath.EvalSymlinks(path) // a link may lead into the tree
			d.served = d.served || !jobapi.IsOwn(real)
		}
	} else if strings.HasPrefix(clean, jobapi.Tree) { // it may be a link that leads out, as a venv's python is
		if real, err := filepath.EvalSymlinks(path); err == nil && !jobapi.IsOwn(real) {
			d.add(real, deep)
			return
		}
	}
	if strings.HasPrefix(filepath.Base(path), "ld-linux-") { // the loader needs nothing, and each program names it twice
		return
	}
	f := open(path)
	if f == nil {
		return
	}
	defer f.Close()
	if o, is := readObject(f); is {
		if filepath.IsAbs(o.interpreter) {
			d.add(o.interpreter, false)
		}
		for _, name := range o.needed {
			for _, lib := range d.loader.find(name, &o, path, d.p.Getenv("LD_LIBRARY_PATH")) {
				d.add(lib, false)
			}
		}
		return
	}
	interpreter, name := script(f)
	for _, n := range []string{interpreter, name} {
		if found := find(d.p, n); found != "" {
			d.add(found, false)
		}
	}
	if deep && (isShell(interpreter) || isShell(name)) {
		b := make([]byte, maxScript)
		n, _ := f.ReadAt(b, 0)
		d.commands(string(b[:n]))
	}
}

// commands adds the programs that a shell's text may start: every word that is one's name. One too many mostly costs
// nothing where the machines are alike.
func (d *describer) commands(text string) {
	for line := range strings.Lines(text) {
		if strings.HasPrefix(strings.TrimSpace(line), "#") {
			continue
		}
		for word := range strings.FieldsFuncSeq(line, func(r rune) bool { return strings.ContainsRune(" \t\r\n;&|<>(){}`'\"=", r) }) {
			name := "\x00" + word
			if d.seen[name] || word[0] == '-' || strings.ContainsAny(word, "$*?[\\") || strings.Contains(builtins, " "+word+" ") {
				continue
			}
			if d.words++; d.words > maxWords {
				return
			}
			d.seen[name] = true
			for _, path := range d.p.Look(word) {
				if !filepath.IsAbs(path) {
					path = filepath.Join(string(d.p.Cwd), path)
				}
				// Most words with a slash are data. To look at those in the tree would take them from who writes them.
				if data := strings.Contains(word, "/") && strings.HasPrefix(path, jobapi.Tree) && !strings.HasPrefix(word, "./") && filepath.Base(filepath.Dir(path)) != "bin"; data {
					break
				}
				if st, err := os.Stat(path); err == nil && st.Mode().IsRegular() && st.Mode()&0o111 != 0 {
					d.add(path, false)
					break
				}
			}
		}
	}
}

// keeping are the file systems without a block device that a node passes on, as package hostfs has them by name.
var keeping = []uint32{unix.BTRFS_SUPER_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, unix.TMPFS_MAGIC, unix.RAMFS_MAGIC, zfsMagic, ubifsMagic}

const zfsMagic, ubifsMagic = 0x2fc12fc1, 0x24051905

// Lent reports whether a node passes a file on: it does not if another machine or a daemon keeps it.
func Lent(path string, st *unix.Stat_t) bool {
	var fs unix.Statfs_t
	return unix.Statfs(path, &fs) == nil && (slices.Contains(keeping, uint32(fs.Type)) || unix.Major(st.Dev) != 0 && fs.Type != unix.FUSE_SUPER_MAGIC)
}

// directory returns what tells a directory from all others, also from those of a cloned machine; "" if it is not lent or not there.
func directory(path string) string {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil || !Lent(path, &st) {
		return ""
	}
	return fmt.Sprint(clock.BootID(), " ", st.Dev, " ", st.Ino)
}

// Unlike returns a path that is not on this machine as a likeness has it; "" if all are.
func Unlike(l *jobapi.Likeness, p *jobapi.Program) string {
	for _, f := range l.Files {
		var st unix.Stat_t
		if unix.Stat(f.Path, &st) != nil || st.Size != f.Size || st.Mtim.Sec != f.Time {
			return f.Path
		}
	}
	if cwd := string(p.Cwd); l.Dir != "" && directory(cwd) != l.Dir {
		return cwd
	}
	if home := p.Getenv("HOME"); l.Home != "" && directory(home) != l.Home {
		return home
	}
	return ""
}
