package deps

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// Lack is what a node does not have.
type Lack struct {
	Dir  bool   // the working directory
	Name string // else the program that the command starts; "": the command itself
}

// Missing says what this node does not have of what a program needs, as far as that can be seen
// before it is started; nil if nothing. What the start itself finds missing is left to that, and
// what is there and cannot be used.
func Missing(p *jobapi.Program, away bool) *Lack {
	if away && !p.CwdGone && Gone(string(p.Cwd)) {
		return &Lack{Dir: true}
	}
	path := program(p)
	if path == "" {
		return &Lack{}
	}
	if name := lacking(p, path); name != "" {
		return &Lack{Name: name}
	}
	return nil
}

// lacking returns the program that the file at path is sure to start first, if this node does not have it.
func lacking(p *jobapi.Program, path string) string {
	name := within(path)
	if name == "" {
		name = typed(p)
	}
	if name != "" && find(p, name) != "" {
		return ""
	}
	return name
}

// Gone reports whether a path leads nowhere.
func Gone(path string) bool {
	_, err := os.Stat(path)
	return nowhere(err)
}

func nowhere(err error) bool { return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) }

// find returns the file that a command's name stands for, "" if there is none. One that cannot
// be executed is the last choice, as execvp has it.
func find(p *jobapi.Program, name string) (last string) {
	for _, path := range p.Look(name) {
		if !filepath.IsAbs(path) {
			path = filepath.Join(string(p.Cwd), path)
		}
		st, err := os.Stat(path)
		if err == nil && st.Mode().IsRegular() && st.Mode()&0o111 != 0 {
			return path
		}
		if last == "" && !nowhere(err) {
			last = path
		}
	}
	return last
}

// program returns the file that is executed, "" if there is none.
func program(p *jobapi.Program) string {
	if len(p.Path) > 0 {
		return find(p, string(p.Path))
	}
	return find(p, string(p.Argv[0]))
}

// open opens a regular file; nil if it is none. It is looked at before: to open a device has effects.
func open(path string) *os.File {
	at, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(at)
	var st unix.Stat_t
	if unix.Fstat(at, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return nil
	}
	fd, err := unix.Open("/proc/self/fd/"+strconv.Itoa(at), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	return os.NewFile(uintptr(fd), path)
}

// within returns what a script that begins with #!/usr/bin/env wants run; "" if it does not.
func within(path string) string {
	f := open(path)
	if f == nil {
		return ""
	}
	defer f.Close()
	_, name := script(f)
	return name
}

// script returns the interpreter of a script, and what that is to run if it is env.
func script(f io.ReaderAt) (interpreter, name string) {
	var b [256]byte // as much as the kernel looks at
	n, _ := f.ReadAt(b[:], 0)
	line, _, _ := bytes.Cut(b[:n], []byte("\n"))
	rest, is := bytes.CutPrefix(line, []byte("#!"))
	words := strings.Fields(string(rest))
	if !is || len(words) == 0 {
		return "", ""
	}
	for _, w := range words[1:] {
		if filepath.Base(words[0]) == "env" && !strings.HasPrefix(w, "-") && !strings.Contains(w, "=") {
			return words[0], w
		}
	}
	return words[0], ""
}

// builtins are the words with which a shell's command may begin that are no programs.
const builtins = " . : [ alias bg bind break builtin caller case cd chdir command compgen complete compopt continue coproc declare dirs disown echo enable eval exec exit export false fc fg for function getopts hash help history if jobs kill let local logout mapfile popd printf pushd pwd read readarray readonly return select set shift shopt source suspend test time times trap true type typeset ulimit umask unalias unset until wait while "

// typed returns the program with which the command of `sh -c` begins; "" if that is not
// certain, or it is no such command. A login shell may find it elsewhere, and functions come
// with the environment.
func typed(p *jobapi.Program) string {
	argv := p.Argv
	if len(argv) < 3 || !isShell(string(argv[0])) {
		return ""
	}
	if o, is := strings.CutPrefix(string(argv[1]), "-"); !is || !strings.HasSuffix(o, "c") || strings.Trim(o, "cefuvx") != "" {
		return ""
	}
	if slices.ContainsFunc(p.Env, func(e []byte) bool { return bytes.HasPrefix(e, []byte("BASH_")) }) {
		return ""
	}
	word := strings.TrimLeft(string(argv[2]), " \t\n")
	if i := strings.IndexAny(word, " \t\n;&|<>"); i >= 0 {
		word = word[:i]
	}
	if word == "" || strings.ContainsAny(word, "$`'\"\\*?[]{}()~=!#%^") || strings.Contains(builtins, " "+word+" ") {
		return ""
	}
	return word
}

func isShell(path string) bool {
	return strings.Contains(" sh bash dash ", " "+filepath.Base(path)+" ")
}
