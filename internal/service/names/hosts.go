package names

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// maxHosts bounds the bytes of a hosts file. Lists of blocked names reach a few megabytes.
const maxHosts = 32 << 20

// hostsFiles keeps the names in the node's hosts file, and in the copy of source that jobs with an image see.
type hostsFiles struct {
	tag                 string // the end of each line of ours
	node, image, source string

	written []string // the names at the last success, and the files before it
	stamps  [2]stamp
}

type stamp struct {
	inode   uint64
	size    int64
	changed unix.Timespec
}

func stampOf(path string) stamp {
	var st unix.Stat_t
	unix.Stat(path, &st) // zero if it is missing
	return stamp{st.Ino, st.Size, st.Ctim}
}

func (h *hostsFiles) update(names []string) error {
	stamps := [2]stamp{stampOf(h.node), stampOf(h.source)}
	if stamps == h.stamps && slices.Equal(names, h.written) {
		return nil
	}
	lines := make([]string, len(names))
	for i, name := range names {
		lines[i] = name + h.tag
	}
	err := errors.Join(h.updateNode(lines), h.updateImage(lines))
	if h.written, h.stamps = names, stamps; err != nil {
		h.stamps[0].size = -1
	}
	return err
}

func (h *hostsFiles) updateNode(lines []string) error {
	if h.node == "" {
		return nil
	}
	return setLines(h.node, h.tag, lines)
}

func (h *hostsFiles) updateImage(ours []string) error {
	if h.image == "" {
		return nil
	}
	text, err := readHosts(h.source)
	if err != nil {
		return err
	}
	var lines []string
	for line := range strings.Lines(text) {
		if line = strings.TrimSuffix(line, "\n"); !strings.HasSuffix(line, h.tag) {
			lines = append(lines, line)
		}
	}
	return setLines(h.image, "", append(lines, ours...))
}

// readHosts takes a missing file for an empty one.
func readHosts(path string) (string, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxHosts+1))
	if len(b) > maxHosts {
		return "", errs.E(errs.TooLarge, "read", path, "it has more than %d bytes", maxHosts)
	}
	return string(b), err
}

// setLines makes want the lines of a file that end with tag. It writes in place, because the file may be mounted.
func setLines(path, tag string, want []string) error {
	text, err := readHosts(path)
	edits := plan(text, tag, want)
	if err != nil || len(edits) == 0 {
		return err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	for _, e := range edits {
		if err == nil {
			err = e.apply(f)
		}
	}
	return errors.Join(err, f.Close())
}

// An edit replaces bytes by as many others, or appends (without old), or truncates (without new).
type edit struct {
	at       int
	old, new string
}

// apply refuses to touch a file that somebody else has changed at that place.
func (e edit) apply(f *os.File) error {
	at, now := int64(e.at), make([]byte, len(e.old))
	st, err := f.Stat()
	if err != nil {
		return err
	}
	n, _ := f.ReadAt(now, at)
	if string(now[:n]) != e.old || len(e.old) != len(e.new) && st.Size() != at+int64(n) {
		return errs.E(errs.Stale, "write", f.Name(), "another program is changing it")
	}
	switch {
	case e.new == "":
		return f.Truncate(at)
	case e.old == "":
		if n, err = unix.Pwritev2(int(f.Fd()), [][]byte{[]byte(e.new)}, at, unix.RWF_APPEND); err == nil && n < len(e.new) {
			err = errors.Join(unix.ENOSPC, f.Truncate(at))
		}
		return errs.Wrap(err, "write", f.Name())
	}
	_, err = f.WriteAt([]byte(e.new), at)
	return err
}

// plan returns the edits for setLines. A reader may come at any byte of them, so no line ever moves, and a line changes
// only while its first byte makes it a comment. New lines appear before old ones go. A line that has gone leaves a blank
// comment, which a later line of the same length reuses, and which is cut off if it is last.
func plan(text, tag string, want []string) (edits []edit) {
	blank := func(line string) string { return "#" + strings.Repeat(" ", len(line)-len(tag)-1) + tag }
	missing := map[string]int{}
	for _, line := range want {
		missing[line]++
	}
	var removals []edit
	free := map[int][]int{} // the offsets of blank lines, by length
	size, needed := 0, 0    // needed is where the last line that stays ends
	for whole := range strings.Lines(text) {
		line, at := strings.TrimSuffix(whole, "\n"), size
		size += len(whole)
		switch {
		case missing[line] > 0 || len(line) <= len(tag) || !strings.HasSuffix(line, tag):
			missing[line]--
			needed = size
		case line == blank(line):
			free[len(line)] = append(free[len(line)], at)
		default:
			removals = append(removals, edit{at, line, "#" + line[1:]}, edit{at, "#" + line[1:], blank(line)})
		}
	}
	var tail []byte
	for _, line := range want {
		if missing[line]--; missing[line] < 0 {
			continue
		}
		var at int
		if slots := free[len(line)]; len(slots) > 0 {
			at, free[len(line)] = slots[0], slots[1:]
		} else {
			if tail == nil && text != "" && !strings.HasSuffix(text, "\n") {
				tail = []byte("\n")
			}
			if at = size + len(tail); line != "" {
				tail = append(tail, blank(line)...)
			}
			tail = append(tail, '\n')
		}
		if needed = max(needed, at+len(line)+1); line != "" {
			edits = append(edits, edit{at, blank(line), "#" + line[1:]}, edit{at, "#" + line[1:], line})
		}
	}
	if edits = append(edits, removals...); tail != nil {
		return slices.Insert(edits, 0, edit{at: size, new: string(tail)})
	}
	if needed < size {
		after := []byte(text)
		for _, e := range removals {
			copy(after[e.at:], e.new)
		}
		edits = append(edits, edit{at: needed, old: string(after[needed:])})
	}
	return edits
}
