package step

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/textfile"
)

// maxPrograms is Slurm's limit on the bytes of a --multi-prog file. The file travels in one argument.
const maxPrograms = 60000

// Programs is the text of a --multi-prog file. Each line has task numbers, a program and its arguments.
type Programs []byte

// programLine is one line of Programs.
type programLine struct {
	number int
	ranges [][2]int // nil: all tasks that no other line names
	words  string
}

// ReadPrograms reads a --multi-prog file. It also returns the number of tasks up to the highest that the file names.
func ReadPrograms(path string) (p Programs, tasks int, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, 0, err
	}
	defer f.Close()
	if p, err = io.ReadAll(io.LimitReader(f, maxPrograms+1)); err != nil {
		return nil, 0, err
	}
	lines, err := p.lines()
	if err != nil {
		return nil, 0, fmt.Errorf("%s: %w", path, err)
	}
	for _, l := range lines {
		for _, r := range l.ranges {
			tasks = max(tasks, r[1]+1)
		}
	}
	return p, tasks, nil
}

func (p Programs) lines() (lines []programLine, err error) {
	decoded := textfile.Decode(p)
	if len(p) > maxPrograms || slices.Contains(decoded, 0) {
		return nil, fmt.Errorf("want a text file of at most %d bytes", maxPrograms)
	}
	texts := strings.Split(strings.ReplaceAll(string(decoded), "\r\n", "\n"), "\n")
	for i := 0; i < len(texts); i++ {
		l, text := programLine{number: i + 1}, strings.TrimLeft(texts[i], " \t")
		if text == "" || text[0] == '#' {
			continue
		}
		for (len(text)-len(strings.TrimRight(text, `\`)))%2 == 1 && i+1 < len(texts) {
			i++
			text = text[:len(text)-1] + " " + texts[i]
		}
		if len(lines) > 0 && lines[len(lines)-1].ranges == nil {
			return nil, fmt.Errorf("line %d: the line with * must be the last", l.number)
		}
		if err := l.parse(text); err != nil {
			return nil, fmt.Errorf("line %d: %w", l.number, err)
		}
		lines = append(lines, l)
	}
	if len(lines) == 0 {
		return nil, errors.New("the file names no program")
	}
	return lines, nil
}

func (l *programLine) parse(text string) error {
	end := strings.IndexAny(text+" ", " \t")
	tasks := text[:end]
	if l.words = text[end:]; tasks != "*" {
		for r := range strings.SplitSeq(tasks, ",") {
			from, to, isRange := strings.Cut(r, "-")
			if !isRange {
				to = from
			}
			first, err1 := strconv.ParseUint(from, 10, 31)
			last, err2 := strconv.ParseUint(to, 10, 31)
			if err1 != nil || err2 != nil || last < first || last >= MaxCount {
				return fmt.Errorf("%q: want task numbers below %d, such as 0, 1-3,5 or *", tasks, MaxCount)
			}
			l.ranges = append(l.ranges, [2]int{int(first), int(last)})
		}
	}
	switch command, closed := l.command(0, 0); {
	case !closed:
		return errors.New("a quote is not closed")
	case len(command) == 0:
		return errors.New("no program follows the task numbers")
	}
	return nil
}

// command splits the line as Slurm does: only single quotes and backslashes protect, and %t and %o are replaced.
func (l *programLine) command(task, offset int) (words []string, closed bool) {
	var word []byte
	quoted, within := false, false
	for text, i := l.words+"  ", 0; i < len(text)-1; i++ {
		switch c, next := text[i], text[i+1]; {
		case c == '\'':
			quoted = !quoted
		case quoted:
			word = append(word, c)
		case c == ' ' || c == '\t':
			if within {
				words = append(words, string(word))
			}
			word, within = word[:0], false
			continue
		case c == '\\' && i+1 < len(l.words):
			word, i = append(word, next), i+1
		case c == '%' && next == 't':
			word, i = strconv.AppendInt(word, int64(task), 10), i+1
		case c == '%' && next == 'o':
			word, i = strconv.AppendInt(word, int64(offset), 10), i+1
		default:
			word = append(word, c)
		}
		within = true
	}
	return words, !quoted
}

// commands returns the command of each task of a step. The words of command after the first, which names the file, follow
// each. Without Programs, all tasks have command itself.
func (p Programs) commands(tasks int, command []string) ([][]string, error) {
	if len(p) == 0 {
		return slices.Repeat([][]string{command}, tasks), nil
	}
	lines, err := p.lines()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", command[0], err)
	}
	all := make([][]string, tasks)
	set := func(l programLine, task, offset int) {
		words, _ := l.command(task, offset)
		all[task] = append(words, command[1:]...)
	}
	for _, l := range lines {
		offset := 0
		for _, r := range l.ranges {
			for task := r[0]; task <= r[1]; task, offset = task+1, offset+1 {
				if task >= tasks {
					return nil, fmt.Errorf("%s: line %d: the step has no task %d", command[0], l.number, task)
				} else if all[task] != nil {
					return nil, fmt.Errorf("%s: line %d: task %d already has a program", command[0], l.number, task)
				}
				set(l, task, offset)
			}
		}
	}
	for task, last := 0, lines[len(lines)-1]; task < tasks; task++ {
		if all[task] == nil && last.ranges != nil {
			return nil, fmt.Errorf("%s: no line names task %d", command[0], task)
		} else if all[task] == nil {
			set(last, task, task)
		}
	}
	return all, nil
}

// sharedMPI returns the way that the MPI library of the commands needs.
func sharedMPI(commands [][]string) (MPI, error) {
	shared, seen := AnyMPI, map[string]bool{}
	for _, command := range commands {
		if seen[command[0]] {
			continue
		}
		seen[command[0]] = true
		if linked := linkedMPI(command[0]); shared == AnyMPI {
			shared = linked
		} else if linked != AnyMPI && linked != shared {
			return AnyMPI, fmt.Errorf("%s links another MPI library than the programs before it", command[0])
		}
	}
	return shared, nil
}
