package servicecmd

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/base/units"
)

// maxFile bounds a file for unum apply, in bytes.
const maxFile = 256 << 10

// document is a TOML file that knows where its keys are.
type document struct {
	name    string
	text    []byte
	offsets map[string]int // of each key's first mention, by its path joined with NUL
	err     error          // the first fault in a value
}

// value is a value of a document. Its methods record a wrong type as the document's fault, and return zero.
type value struct {
	doc  *document
	path []string
	v    any
}

// readDocument returns a file's root table.
func readDocument(name string, r io.Reader) (value, error) {
	text, err := io.ReadAll(io.LimitReader(textfile.NewReader(r), maxFile+1))
	if err != nil {
		return value{}, errs.Wrap(err, "", name)
	} else if len(text) > maxFile {
		return value{}, errs.E(errs.TooLarge, "", name, "the file is larger than %v", units.Size(maxFile))
	}
	text = []byte(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(text))) // also within a script in a multi-line string
	doc := &document{name: name, text: text, offsets: map[string]int{}}
	doc.locate()
	root := map[string]any{}
	if err := toml.Unmarshal(text, &root); err != nil {
		if syntax, ok := errors.AsType[*toml.DecodeError](err); ok {
			line, _ := syntax.Position()
			name += fmt.Sprint(":", line)
			if lines := bytes.Split(text, []byte("\n")); line <= len(lines) && bytes.ContainsAny(lines[line-1], "\u00a0“”‘’") {
				err = fmt.Errorf("%w; the line has a no-break space or typographic quotes", err)
			}
		}
		return value{}, errs.E(errs.Invalid, "", name, "%s", printable.String(strings.TrimPrefix(err.Error(), "toml: ")))
	}
	return value{doc: doc, v: root}, nil
}

// maxDepth is how many parts of a key are located: service.web.env.KEY.
const maxDepth = 4

// locate fills offsets.
func (d *document) locate() {
	var visit func(path []string, n *unstable.Node) []string
	visit = func(path []string, n *unstable.Node) []string {
		for it := n.Key(); it.Next() && len(path) < maxDepth; {
			path = append(slices.Clip(path), string(it.Node().Data))
			key, offset := strings.Join(path, "\x00"), int(it.Node().Raw.Offset)
			if _, seen := d.offsets[key]; !seen {
				d.offsets[key] = offset
			}
		}
		if n.Kind == unstable.KeyValue && n.Value().Kind == unstable.InlineTable {
			for it := n.Value().Children(); it.Next(); {
				visit(path, it.Node())
			}
		}
		return path
	}
	var p unstable.Parser
	var header []string
	for p.Reset(d.text); p.NextExpression(); {
		if e := p.Expression(); e.Kind == unstable.KeyValue {
			visit(header, e)
		} else {
			header = visit(nil, e)
		}
	}
}

func (d *document) at(offset int) string {
	return fmt.Sprint(d.name, ":", 1+bytes.Count(d.text[:offset], []byte("\n")))
}

func (v value) key() string { return v.path[len(v.path)-1] }

func (v value) offset() int { return v.doc.offsets[strings.Join(v.path, "\x00")] }

// where names the value's file, line and key.
func (v value) where() string {
	return v.doc.at(v.offset()) + ": " + printable.String(strings.Join(v.path, "."))
}

func (v value) check(err error) {
	if err != nil && v.doc.err == nil {
		v.doc.err = errs.E(errs.Invalid, "", v.where(), "%w", err)
	}
}

func as[T any](v value, want string) T {
	x, ok := v.v.(T)
	if !ok {
		v.check(errors.New("want " + want))
	}
	return x
}

// entries returns a table's values in the order of the file.
func (v value) entries(example string) (all []value) {
	for key, x := range as[map[string]any](v, "a table, as in "+example) {
		all = append(all, value{v.doc, append(slices.Clip(v.path), key), x})
	}
	slices.SortFunc(all, func(a, b value) int { return a.offset() - b.offset() })
	return all
}

// fields passes each value of a table to the function for its key.
func (v value) fields(example string, known map[string]func(value)) {
	for _, e := range v.entries(example) {
		if set := known[e.key()]; set != nil {
			set(e)
		} else {
			e.check(fmt.Errorf("unknown key %q; the keys are %s", e.key(), strings.Join(slices.Sorted(maps.Keys(known)), ", ")))
		}
	}
}

func (v value) text() string { return as[string](v, "a string in quotes") }

func (v value) flag() bool { return as[bool](v, "true or false") }

// word is text that may also be written as a whole number or a boolean. A fraction could lose digits, as 1.10 would.
func (v value) word() string {
	switch v.v.(type) {
	case int64, bool:
		return fmt.Sprint(v.v)
	}
	return v.text()
}

func (v value) words(example string) (list []string) {
	for _, x := range as[[]any](v, "a list, as in "+example) {
		list = append(list, value{v.doc, v.path, x}.word())
	}
	return list
}

// pairs returns a table as KEY=VALUE.
func (v value) pairs() (list []string) {
	for _, e := range v.entries(`{ KEY = "value" }`) {
		if e.key() == "" || strings.Contains(e.key(), "=") {
			e.check(errors.New("a key must not be empty or contain ="))
		}
		list = append(list, e.key()+"="+e.word())
	}
	return list
}

func (v value) count() uint32 {
	n := as[int64](v, "a whole number without quotes")
	if n < 0 || n > math.MaxUint32 {
		v.check(fmt.Errorf("%d is out of range", n))
	}
	return uint32(n)
}

func (v value) number() float64 {
	if n, ok := v.v.(int64); ok {
		return float64(n)
	}
	return as[float64](v, "a number without quotes")
}

func (v value) duration() *durationpb.Duration {
	d, err := units.ParseDuration(as[string](v, `a time in quotes, such as "30s"`))
	v.check(err)
	return durationpb.New(d)
}

func (v value) size() uint64 {
	n, err := units.ParseSize(as[string](v, `a size in quotes, such as "512MiB"`))
	v.check(err)
	return uint64(n)
}
