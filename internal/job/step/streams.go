package step

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// maxLine is how many bytes of an unfinished line are kept. More are written as they are.
const maxLine = 64 << 10

// redirect opens the output files that all tasks share, so that only one node writes them, and leaves the other
// patterns to the parts.
func (g *group) redirect(parts []*part) (err error) {
	first := parts[0]
	other := *first
	other.Host, other.Node = "other-"+first.Host, first.Node+1
	patterns, files := []string{first.Output, cmp.Or(first.Error, first.Output)}, []**os.File{&g.stdout, &g.stderr}
	for i, pattern := range patterns {
		if path := first.path(pattern, 0); path == other.path(pattern, 1) {
			if *files[i], err = g.open(path, *files[i]); err != nil {
				return fmt.Errorf("output of the step: %w", err)
			}
			patterns[i] = ""
		}
	}
	for _, p := range parts {
		p.Output, p.Error = patterns[0], patterns[1]
	}
	return nil
}

// open opens an output file once. Without a path it returns standard.
func (g *group) open(path string, standard *os.File) (*os.File, error) {
	if path == "" {
		return standard, nil
	}
	if f := g.files[path]; f != nil {
		return f, nil
	}
	flags := os.O_WRONLY | os.O_CREATE | os.O_APPEND
	if !g.Append && !isFile(path, os.Stdout) && !isFile(path, os.Stderr) { // keep what the job's script has written
		flags |= os.O_TRUNC
	}
	os.MkdirAll(filepath.Dir(path), 0o777) // if that matters, opening fails too
	f, err := os.OpenFile(path, flags, 0o666)
	g.files[path] = f
	return f, err
}

func isFile(path string, f *os.File) bool {
	a, err1 := os.Stat(path)
	b, err2 := f.Stat()
	return err1 == nil && err2 == nil && os.SameFile(a, b)
}

// lineWriter writes whole lines, so that those of several tasks do not mix.
type lineWriter struct {
	mu     *sync.Mutex // of all that may share the file
	file   io.Writer
	label  string
	rest   []byte // of an unfinished line
	within bool   // the beginning of that line has been written

	lacksPMIx *atomic.Bool // is set at a line with openMPIComplaint; may be nil
}

func (w *lineWriter) Write(data []byte) (int, error) {
	w.rest = append(w.rest, data...)
	end := bytes.LastIndexByte(data, '\n') + 1
	switch {
	case end > 0:
		end += len(w.rest) - len(data)
	case len(w.rest) >= maxLine:
		end = len(w.rest)
	}
	return len(data), w.emit(end)
}

// flush writes an unfinished last line. If that has a label, it gets an end too, because another label may follow.
func (w *lineWriter) flush() error {
	if w.label != "" && (w.within || len(w.rest) > 0) {
		w.rest = append(w.rest, '\n')
	}
	return w.emit(len(w.rest))
}

func (w *lineWriter) emit(n int) error {
	if n == 0 {
		return nil
	}
	var out []byte
	for line := range bytes.Lines(w.rest[:n]) {
		if !w.within {
			out = append(out, w.label...)
		}
		out, w.within = append(out, line...), line[len(line)-1] != '\n'
	}
	if w.lacksPMIx != nil && bytes.Contains(out, []byte(openMPIComplaint)) {
		w.lacksPMIx.Store(true)
	}
	w.rest = slices.Delete(w.rest, 0, n)
	w.mu.Lock()
	defer w.mu.Unlock()
	_, err := w.file.Write(out)
	return err
}

// OnTerminal reports whether this process has a terminal that a task could take over.
func OnTerminal() bool {
	_, in := unix.IoctlGetTermios(0, unix.TCGETS)
	_, out := unix.IoctlGetTermios(1, unix.TCGETS)
	return in == nil && out == nil
}

// connectInput gives this process's input to the members that read it. Several get a copy each.
func (g *group) connectInput() error {
	readers := slices.DeleteFunc(slices.Clone(g.members), func(m *member) bool { return !m.reads })
	// A member in a process group of its own cannot read a terminal, and neither can a step in the background.
	foreground, notTerminal := unix.IoctlGetInt(0, unix.TIOCGPGRP)
	if notTerminal == nil && !g.Terminal && int32(foreground) != int32(unix.Getpgrp()) {
		return nil
	}
	var pipes []io.WriteCloser
	for _, m := range readers {
		if m.terminal || len(readers) == 1 && notTerminal != nil || isFile(os.DevNull, os.Stdin) {
			m.cmd.Stdin = os.Stdin
			continue
		}
		pipe, err := m.cmd.StdinPipe()
		if err != nil {
			return err
		}
		pipes = append(pipes, pipe)
	}
	go copyToAll(pipes, os.Stdin)
	return nil
}

// copyToAll copies in to each pipe until that is closed, at the pace of the slowest.
func copyToAll(pipes []io.WriteCloser, in io.Reader) {
	buffer := make([]byte, maxLine)
	for len(pipes) > 0 {
		n, err := in.Read(buffer)
		pipes = slices.DeleteFunc(pipes, func(pipe io.WriteCloser) bool {
			_, closed := pipe.Write(buffer[:n])
			if closed != nil || err != nil {
				pipe.Close()
			}
			return closed != nil || err != nil
		})
	}
}
