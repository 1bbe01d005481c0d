package internal

import (
	"cmp"
	"flag"
	"go/ast"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/cluster/clusterversion"
)

var recordLayouts = flag.Bool("record-layouts", false, "record the tree's layouts as those of the latest release")

const (
	releasedLayouts = "testdata/layouts/released.txt"
	addedLayouts    = "testdata/layouts/added.txt"
	// methodOwner stands in place of a structure for the names of methods, streams and verbs.
	methodOwner = "method"
)

var (
	// methodConstant matches the names of the constants that name a method, a stream or a verb of the job socket.
	methodConstant = regexp.MustCompile(`^([mM]ethod|[sS]tream|[cC]ast|[vV]erb|service)([A-Z]|$)|(Method|Service)$`)
	// storesJSON matches the packages whose JSON is stored or sent to other nodes. Elsewhere, JSON is output.
	storesJSON = regexp.MustCompile(`^internal/(cluster|store|fs|member|backup)/`)
)

// layouts maps each encoded structure, as PACKAGE.TYPE, to its fields, as KEY:NAME:TYPE.
type layouts map[string][]string

// TestLayouts keeps the latest release able to run beside this tree. No released field or method may go or change,
// and added.txt must say of each new one why that release can live with it. The test sees declarations only: it knows
// nothing of new values in an old field, or of encodings that are written by hand.
func TestLayouts(t *testing.T) {
	tree := findLayouts(t)
	if *recordLayouts {
		if err := os.WriteFile(releasedLayouts, []byte(tree.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	listed := layouts{}
	for _, words := range listLines(t, releasedLayouts) {
		listed.add(words[0], words[1:]...)
	}
	for _, words := range listLines(t, addedLayouts) {
		isFeature := slices.ContainsFunc(clusterversion.Features, func(f clusterversion.Feature) bool { return f.Name == words[0] })
		if len(words) < 3 || words[0] != "optional" && !isFeature {
			t.Fatalf("%s: the line %q needs \"optional\" or a feature's name, a structure and its fields", addedLayouts, words)
		}
		listed.add(words[1], words[2:]...)
	}
	gone, added := compareLayouts(listed, tree)
	if len(gone) > 0 {
		t.Errorf("these were removed or changed, but the latest release and stored data may use them. "+
			"Correct internal/testdata/layouts only for a new Go name, or for what was never released:\n%v", gone)
	}
	if len(added) > 0 {
		t.Errorf("the latest release does not know these. List them in internal/%s, which explains how:\n%v", addedLayouts, added)
	}
}

func TestCompareLayouts(t *testing.T) {
	listed := layouts{"a.T": {"1:N:int", "2:S:string"}}
	for _, c := range []struct {
		tree        layouts
		gone, added string
	}{
		{layouts{"moved.T": {"1:N:int", "2:S:string"}}, "", ""},
		{layouts{"a.T": {"1:N:int"}}, "a.T 2:S:string\n", ""},
		{layouts{"a.T": {"1:N:bool", "2:S:string"}}, "a.T 1:N:int\n", "a.T 1:N:bool\n"},
		{layouts{"a.T": {"1:N:int", "2:S:string"}, "copy.T": {"1:N:int", "2:S:string"}}, "", "copy.T 1:N:int 2:S:string\n"},
	} {
		if gone, added := compareLayouts(listed, c.tree); gone.String() != c.gone || added.String() != c.added {
			t.Errorf("%v: gone %q, added %q", c.tree, gone, added)
		}
	}
}

// listLines returns the words of each line that is not a comment.
func listLines(t *testing.T, file string) (lines [][]string) {
	for line := range strings.Lines(readText(t, file)) {
		if words := strings.Fields(line); len(words) > 0 && words[0] != "#" {
			lines = append(lines, words)
		}
	}
	return lines
}

func (l layouts) add(owner string, fields ...string) {
	for _, f := range fields {
		if !slices.Contains(l[owner], f) {
			l[owner] = append(l[owner], f)
		}
	}
}

func (l layouts) String() string {
	var b strings.Builder
	for _, owner := range slices.Sorted(maps.Keys(l)) {
		separator := " "
		if owner == methodOwner {
			separator = "\n" + owner + " "
		}
		b.WriteString(owner + " " + strings.Join(l[owner], separator) + "\n")
	}
	return b.String()
}

// without returns the fields that the same structure in other lacks.
func (l layouts) without(other layouts) layouts {
	rest := layouts{}
	for owner, fields := range l {
		rest.add(owner, slices.DeleteFunc(slices.Clone(fields), func(f string) bool { return slices.Contains(other[owner], f) })...)
	}
	return rest
}

// compareLayouts returns what only the list has, and what only the tree has. It recognizes a structure that has moved
// to another package by its fields.
func compareLayouts(listed, tree layouts) (gone, added layouts) {
	gone, added = listed.without(tree), tree.without(listed)
	for was, fields := range gone {
		for is := range added {
			if tree[was] == nil && listed[is] == nil && slices.Equal(slices.Sorted(slices.Values(fields)), slices.Sorted(slices.Values(added[is]))) {
				delete(gone, was)
				delete(added, is)
				break
			}
		}
	}
	return gone, added
}

// A typeUse is a type expression, with what is needed to resolve its names.
type typeUse struct {
	expr    ast.Expr
	pkg     string            // the directory
	imports map[string]string // directories by name
}

// findLayouts reads the layouts from the source.
func findLayouts(t *testing.T) layouts {
	found, declared := layouts{}, map[string]typeUse{}
	structs := map[string][]typeUse{}
	eachFile(t, token.NewFileSet(), func(pkg, _ string, f *ast.File) {
		if strings.HasPrefix(pkg+"/", "internal/lab/") {
			return
		}
		imports, names := map[string]string{}, map[ast.Expr]string{}
		for _, spec := range f.Imports {
			dir := strings.TrimPrefix(strings.Trim(spec.Path.Value, `"`), module)
			imports[cmp.Or(spec.Name, ast.NewIdent(path.Base(dir))).Name] = dir
		}
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.TypeSpec:
				names[n.Type], declared[pkg+"."+n.Name.Name] = n.Name.Name, typeUse{n.Type, pkg, imports}
			case *ast.StructType:
				owner := f.Name.Name + "." + cmp.Or(names[n], "struct")
				structs[owner] = append(structs[owner], typeUse{n, pkg, imports})
			case *ast.GenDecl:
				if !strings.HasPrefix(pkg, "internal/sys/") { // its services are those of systemd
					found.add(methodOwner, methodNames(n)...)
				}
			}
			return true
		})
	})
	for owner, uses := range structs {
		for _, u := range uses {
			found.add(owner, u.encodedFields(declared)...)
		}
	}
	slices.Sort(found[methodOwner])
	return found
}

// methodNames returns the methods that a declaration of constants names. A prefix that is another constant is left out.
func methodNames(d *ast.GenDecl) (names []string) {
	for _, spec := range d.Specs {
		v, ok := spec.(*ast.ValueSpec)
		for i := 0; ok && d.Tok == token.CONST && i < len(v.Values); i++ {
			value := v.Values[i]
			if sum, ok := value.(*ast.BinaryExpr); ok {
				value = sum.Y
			}
			if text, ok := value.(*ast.BasicLit); ok && text.Kind == token.STRING && methodConstant.MatchString(v.Names[i].Name) && !strings.Contains(text.Value, " ") {
				names = append(names, strings.Trim(text.Value, `"`))
			}
		}
	}
	return names
}

// encodedFields returns a structure's fields, or nil if no tag shows that it is encoded.
func (u typeUse) encodedFields(declared map[string]typeUse) (fields []string) {
	encoded, positional := false, false
	for _, f := range u.expr.(*ast.StructType).Fields.List {
		tags := reflect.StructTag(strings.Trim(cmp.Or(f.Tag, &ast.BasicLit{}).Value, "`"))
		tag := tags.Get("cbor")
		if storesJSON.MatchString(u.pkg) {
			tag = cmp.Or(tag, tags.Get("json"))
		}
		encoded, positional = encoded || tag != "", positional || strings.Contains(tag, ",toarray")
		key, _, _ := strings.Cut(tag, ",")
		shape := u.shape(f.Type, declared)
		if f.Names == nil {
			fields = append(fields, key+"::"+shape)
		}
		for _, name := range f.Names {
			if positional {
				key = strconv.Itoa(len(fields))
			}
			if name.IsExported() && key != "-" {
				fields = append(fields, key+":"+name.Name+":"+shape)
			}
		}
	}
	if !encoded {
		return nil
	}
	return fields
}

// shape returns a type without the names of packages. Only structures keep their names: any other named type is
// replaced by its definition, so that a change of that definition shows.
func (u typeUse) shape(e ast.Expr, declared map[string]typeUse) string {
	named := func(pkg, name string) string {
		d, ok := declared[pkg+"."+name]
		if _, isStruct := d.expr.(*ast.StructType); !ok || isStruct {
			return name
		}
		return d.shape(d.expr, declared)
	}
	switch e := e.(type) {
	case *ast.Ident:
		return named(u.pkg, e.Name)
	case *ast.SelectorExpr:
		return named(u.imports[types.ExprString(e.X)], e.Sel.Name)
	case *ast.StarExpr:
		return "*" + u.shape(e.X, declared)
	case *ast.MapType:
		return "map[" + u.shape(e.Key, declared) + "]" + u.shape(e.Value, declared)
	case *ast.ArrayType:
		if e.Len == nil {
			return "[]" + u.shape(e.Elt, declared)
		}
		return "[" + u.shape(e.Len, declared) + "]" + u.shape(e.Elt, declared)
	case *ast.StructType:
		return "struct"
	}
	return strings.ReplaceAll(types.ExprString(e), " ", "")
}
