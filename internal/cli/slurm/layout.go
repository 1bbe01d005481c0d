package slurm

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/printable"
)

const (
	// maxWidth bounds the characters of a column, so that a mistyped format cannot fill a disk.
	maxWidth = 4096
	// namedWidth is the width, in characters, of a column of --Format that states none.
	namedWidth = 20
	// outputBuffer is how many bytes of a table are written at once.
	outputBuffer = 64 << 10
)

// field is something that a table can show about a row.
type field[T any] struct {
	letter rune   // its name after %; 0: none
	names  string // its long names, separated by blanks
	header string
	text   func(T) string
	key    func(T) int64 // the order for sorting; nil: that of the text
	free   bool          // users choose the text, so it may contain a separator
	width  int           // sacct's default; negative: aligned left
}

type fields[T any] []field[T]

func (fs fields[T]) byLetter(letter rune) (*field[T], error) {
	for i := range fs {
		if fs[i].letter == letter && letter != 0 {
			return &fs[i], nil
		}
	}
	return nil, fmt.Errorf("unsupported format field %q", "%"+string(letter))
}

func (fs fields[T]) byName(name string) (*field[T], error) {
	var known []string
	for i := range fs {
		for n := range strings.FieldsSeq(fs[i].names) {
			if strings.EqualFold(n, name) {
				return &fs[i], nil
			}
			known = append(known, n)
		}
	}
	return nil, fmt.Errorf("unsupported format field %q; the fields are %s", name, strings.Join(known, ", "))
}

type column[T any] struct {
	*field[T]
	size   int // in characters; 0: as wide as the text
	right  bool
	suffix string
}

// layout is a parsed format.
type layout[T any] struct {
	prefix    string
	columns   []column[T]
	separator string // free text must not contain it
	ruled     bool   // as in sacct: dashes follow the header, and a plus marks truncated text
}

// parseLetters reads a format such as "%.18i %j". Each field is %[[.]SIZE]LETTER, and other text stands for itself.
func (fs fields[T]) parseLetters(format string) (l layout[T], err error) {
	literal := &l.prefix
	for rest := format; ; {
		text, spec, found := strings.Cut(rest, "%")
		if *literal += text; !found {
			break
		}
		if after, escaped := strings.CutPrefix(spec, "%"); escaped {
			*literal, rest = *literal+"%", after
			continue
		}
		if spec == "all" {
			return l, fmt.Errorf("unsupported format field %q", "%all")
		}
		var c column[T]
		if rest, err = c.parseSize(spec); err != nil {
			return l, err
		}
		letter, n := utf8.DecodeRuneInString(rest)
		if n == 0 {
			return l, fmt.Errorf("format %q ends within a field", format)
		}
		if c.field, err = fs.byLetter(letter); err != nil {
			return l, err
		}
		l.columns = append(l.columns, c)
		literal, rest = &l.columns[len(l.columns)-1].suffix, rest[n:]
	}
	return l.checked(format)
}

// parseNames reads a format such as "JobID:.18,Name". Each field is NAME[:[.][SIZE][SUFFIX]].
func (fs fields[T]) parseNames(format string) (l layout[T], err error) {
	for _, item := range commaList(format) {
		name, spec, sized := strings.Cut(item, ":")
		c := column[T]{size: namedWidth}
		if c.field, err = fs.byName(strings.TrimSpace(name)); err == nil && sized {
			c.suffix, err = c.parseSize(spec)
		}
		if err != nil {
			return l, err
		}
		l.columns = append(l.columns, c)
	}
	return l.checked(format)
}

// parseRuled reads a format of sacct, such as "JobID,State%20". Each field is NAME[%[-]SIZE].
func (fs fields[T]) parseRuled(format string) (l layout[T], err error) {
	l.ruled = true
	for _, item := range strings.Fields(strings.ReplaceAll(format, ",", " ")) {
		name, spec, sized := strings.Cut(item, "%")
		f, err := fs.byName(name)
		if err != nil {
			return l, err
		}
		width := f.width
		if sized {
			if width, err = strconv.Atoi(spec); err != nil || width < -maxWidth || width > maxWidth {
				return l, fmt.Errorf("format field %q: want a width of at most %d", item, maxWidth)
			}
		}
		l.columns = append(l.columns, column[T]{field: f, size: max(width, -width), right: width > 0, suffix: " "})
	}
	return l.checked(format)
}

// parseSize reads [.][SIZE] and returns what follows.
func (c *column[T]) parseSize(spec string) (rest string, err error) {
	spec, c.right = strings.CutPrefix(spec, ".")
	rest = strings.TrimLeft(spec, "0123456789")
	digits := spec[:len(spec)-len(rest)]
	if c.size, err = strconv.Atoi(cmp.Or(digits, "0")); err != nil || c.size > maxWidth {
		return "", fmt.Errorf("column width %s is more than %d", digits, maxWidth)
	}
	return rest, nil
}

func (l layout[T]) checked(format string) (layout[T], error) {
	if len(l.columns) == 0 {
		return l, fmt.Errorf("format %q has no field", format)
	}
	if strings.Contains(format, "|") {
		l.separator = "|"
	}
	return l, nil
}

// has reports whether one of the named fields is a column.
func (l *layout[T]) has(names ...string) bool {
	return slices.ContainsFunc(l.columns, func(c column[T]) bool { return slices.Contains(names, c.names) })
}

// delimit replaces the alignment with a delimiter between the columns and, with trailing, after the last.
func (l *layout[T]) delimit(delimiter string, trailing bool) {
	l.ruled, l.separator = false, delimiter
	for i := range l.columns {
		l.columns[i].size, l.columns[i].suffix = 0, delimiter
	}
	if !trailing {
		l.columns[len(l.columns)-1].suffix = ""
	}
}

// ruledLayout reads a format of sacct, and applies the options that choose a delimiter.
func ruledLayout[T any](c *call, fs fields[T], format string) (layout[T], error) {
	l, err := fs.parseRuled(format)
	switch {
	case err != nil:
	case c.has("parsable") || c.has("parsable2"):
		l.delimit(cmp.Or(c.value("delimiter"), "|"), !c.has("parsable2"))
	case c.has("delimiter"):
		err = errors.New("option --delimiter needs --parsable or --parsable2")
	}
	return l, err
}

func writeRuled[T any](c *call, fs fields[T], format string, rows []T) error {
	l, err := ruledLayout(c, fs, format)
	if err != nil {
		return err
	}
	return l.write(c.out, !c.has("noheader"), rows)
}

func (l *layout[T]) write(out io.Writer, header bool, rows []T) error {
	w := bufio.NewWriterSize(out, outputBuffer)
	line := func(marked bool, text func(*column[T]) string) {
		w.WriteString(l.prefix)
		for i := range l.columns {
			c := &l.columns[i]
			c.put(w, text(c), marked)
		}
		w.WriteByte('\n')
	}
	if header {
		line(false, func(c *column[T]) string { return c.header })
	}
	if header && l.ruled {
		line(false, func(c *column[T]) string { return strings.Repeat("-", cmp.Or(c.size, len(c.header))) })
	}
	for _, row := range rows {
		line(l.ruled, func(c *column[T]) string {
			text := printable.String(c.text(row))
			if c.free && l.separator != "" {
				return strings.ReplaceAll(text, l.separator, "?")
			}
			return text
		})
	}
	return w.Flush()
}

func (c *column[T]) put(w *bufio.Writer, text string, marked bool) {
	missing := c.size - utf8.RuneCountInString(text)
	if c.size > 0 && missing < 0 {
		kept := []rune(text)[:c.size]
		if marked {
			kept[c.size-1] = '+'
		}
		text = string(kept)
	}
	if !c.right {
		w.WriteString(text)
	}
	for range missing {
		w.WriteByte(' ')
	}
	if c.right {
		w.WriteString(text)
	}
	w.WriteString(c.suffix)
}

// parseOrder reads a list of sort keys such as "t,-S", and returns the comparison.
func (fs fields[T]) parseOrder(order string) (func(a, b T) int, error) {
	var keys []*field[T]
	var signs []int
	for _, item := range commaList(order) {
		letter, descending := strings.CutPrefix(strings.TrimPrefix(item, "+"), "-")
		i := slices.IndexFunc(fs, func(f field[T]) bool { return f.letter != 0 && string(f.letter) == letter })
		if i < 0 {
			return nil, fmt.Errorf("unsupported sort key %q", item)
		}
		if keys, signs = append(keys, &fs[i]), append(signs, 1); descending {
			signs[len(signs)-1] = -1
		}
	}
	return func(a, b T) (order int) {
		for i := 0; i < len(keys) && order == 0; i++ {
			if f := keys[i]; f.key != nil {
				order = signs[i] * cmp.Compare(f.key(a), f.key(b))
			} else {
				order = signs[i] * strings.Compare(f.text(a), f.text(b))
			}
		}
		return order
	}, nil
}

func commaList(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' })
}

// parse reads the format by names if there is one, and otherwise that by letters.
func (fs fields[T]) parse(letters, names string) (layout[T], error) {
	if names != "" {
		return fs.parseNames(names)
	}
	return fs.parseLetters(letters)
}
