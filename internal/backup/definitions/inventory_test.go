package definitions

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os"
	"path"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/https/certs"
	"github.com/unum-os/unum/internal/service/schedulestate"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// storedTypes are the roots of the records whose fields the inventory lists. Types that they contain are found.
var storedTypes = []any{Document{}, state.Info{}, state.Member{}, state.Volume{}, state.Key{}, queuestate.Task{}, queuestate.Settings{}, certs.Record{}, certs.Grant{},
	servicestate.Service{}, schedulestate.Schedule{}, proto.Launch{}, vm.Machine{}}

// privateTypes are more such records, by file.
var privateTypes = map[string]string{"service/secret/record.go": "record", "service/alert/alert.go": "record", "cluster/state/submissions.go": "submission"}

// found maps each piece of cluster state in the source tree, such as "table tagUser", to its value, if it has one.
type found map[string]string

func (f found) fields(t reflect.Type) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		f.fields(t.Elem())
	case reflect.Struct:
		for field := range t.Fields() {
			if field.IsExported() {
				f[t.String()+" "+field.Name] = ""
				f.fields(field.Type)
			}
		}
	}
}

func (f found) source(name string, file *ast.File) {
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.BasicLit:
			if text, _ := strconv.Unquote(n.Value); strings.HasPrefix(text, "settings/") && !strings.Contains(text, " ") {
				f["key "+text] = text
			}
		case *ast.TypeSpec:
			if s, ok := n.Type.(*ast.StructType); ok && privateTypes[name] == n.Name.Name {
				for _, field := range s.Fields.List {
					if field.Tag != nil && len(field.Names) > 0 {
						f[file.Name.Name+"."+n.Name.Name+" "+field.Names[0].Name] = ""
					}
				}
			}
		case *ast.ValueSpec:
			for i, value := range n.Values {
				id, text, inState := n.Names[i].Name, types.ExprString(value), path.Dir(name) == "cluster/state"
				switch {
				case n.Type != nil && strings.HasSuffix(types.ExprString(n.Type), "ObjectKind"), strings.Contains(text, "ObjectKind("):
					f["object "+id] = text
				case inState && strings.HasPrefix(id, "tag"):
					f["table "+id] = ""
				case inState && strings.HasSuffix(id, "Prefix"):
					key, _ := strconv.Unquote(text)
					f["key "+key] = key
				}
			}
		}
		return true
	})
}

// TestInventory fails for a table, kind of object, setting or stored field that nobody has considered for backups.
func TestInventory(t *testing.T) {
	all, tree := found{}, os.DirFS("../..")
	for _, v := range storedTypes {
		all.fields(reflect.TypeOf(v))
	}
	must(0, fs.WalkDir(tree, ".", func(name string, _ fs.DirEntry, err error) error {
		if path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") && !strings.Contains(name, "testdata/") {
			text := string(must(fs.ReadFile(tree, name)))
			if path.Dir(name) == "cluster/state" || privateTypes[name] != "" || strings.Contains(text, "settings/") || strings.Contains(text, "ObjectKind") {
				all.source(name, must(parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)))
			}
		}
		return err
	}))
	maps.DeleteFunc(all, func(item, _ string) bool { return strings.HasPrefix(item, "definitions.") })
	for line := range strings.Lines(string(must(os.ReadFile("testdata/inventory.txt")))) {
		entry, why, _ := strings.Cut(line, "#")
		words := strings.Fields(entry)
		if len(words) == 0 {
			continue
		}
		fate := words[0]
		if len(words) < 3 || fate != "copied" && (fate != "adapted" && fate != "transient" || strings.TrimSpace(why) == "") {
			t.Fatalf("this line needs a fate, a group, names and a reason: %s", line)
		}
		for _, name := range words[2:] {
			item := words[1] + " " + name
			value, exists := all[item]
			kind, _ := strconv.Atoi(value)
			switch delete(all, item); {
			case !exists:
				t.Errorf("%s does not exist, or is listed twice", item)
			case words[1] == "key" && transientKey(value) == (fate == "copied"),
				words[1] == "object" && slices.Contains(kinds, state.ObjectKind(kind)) == (fate == "transient"):
				t.Errorf("%s is listed as %s, but Export disagrees", item, fate)
			}
		}
	}
	for _, item := range slices.Sorted(maps.Keys(all)) {
		t.Errorf("%s is neither backed up nor declared transient; see testdata/inventory.txt", item)
	}
}
