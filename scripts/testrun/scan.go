package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/testenv"
)

// test is a test, fuzz or example function.
type test struct {
	dir, name string
	tier      testenv.Tier
	feature   testenv.Feature
	parallel  bool // it calls t.Parallel
}

var (
	testName    = regexp.MustCompile(`^(Test|Fuzz|Example)($|[^a-z])`)
	declaration = regexp.MustCompile(`^testenv\.Declare\(\w+, testenv\.(\w+), testenv\.(\w+)\)$`)
)

// scan returns the tests of the source tree at root. It fails if one belongs to no target.
func scan(root string) ([]test, error) {
	var tests []test
	var faults []error
	err := fs.WalkDir(os.DirFS(root), ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || path == ".":
			return err
		case d.IsDir() && (path == guestTests || d.Name() == "testdata" || d.Name() == "node_modules" || d.Name()[0] == '.'):
			return fs.SkipDir
		case strings.HasSuffix(path, "_test.go"):
			found, err := scanFile(root, path)
			if tests = append(tests, found...); err != nil {
				faults = append(faults, fmt.Errorf("%s: %w", path, err))
			}
		}
		return nil
	})
	return tests, errors.Join(append(faults, err)...)
}

func scanFile(root, path string) ([]test, error) {
	file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, path), nil, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	var tests []test
	for _, decl := range file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || f.Body == nil {
			continue
		}
		t := test{dir: filepath.Dir(path), name: f.Name.Name, feature: featureOf(filepath.Dir(path))}
		rest := f.Body.List
		if f.Recv == nil && testName.MatchString(t.name) && t.name != "TestMain" {
			if len(rest) > 0 && t.declare(rest[0]) {
				rest = rest[1:]
			} else if within(t.dir, clusterTests) {
				return nil, fmt.Errorf("%s must begin with testenv.Declare", t.name)
			}
			t.parallel = slices.ContainsFunc(rest, callsParallel)
			tests = append(tests, t)
		}
		if slices.ContainsFunc(rest, callsDeclare) {
			return nil, fmt.Errorf("%s: testenv.Declare must be a test's first statement, with constant arguments", t.name)
		}
	}
	if len(tests) > 0 && !compiled(filepath.Join(root, path)) {
		return nil, errors.New("a build constraint excludes these tests from every target")
	}
	return tests, nil
}

// declare takes the tier and the feature from a statement, and reports whether it is a valid declaration.
func (t *test) declare(s ast.Stmt) bool {
	call, ok := s.(*ast.ExprStmt)
	if !ok {
		return false
	}
	m := declaration.FindStringSubmatch(types.ExprString(call.X))
	if m == nil {
		return false
	}
	tier, err := testenv.ParseTier(strings.ToLower(m[1]))
	t.tier, t.feature = tier, testenv.Feature(strings.ToLower(m[2]))
	return err == nil && slices.Contains(testenv.Features, t.feature)
}

func callsDeclare(s ast.Stmt) bool {
	for n := range ast.Preorder(s) {
		if sel, ok := n.(*ast.SelectorExpr); ok && sel.Sel.Name == "Declare" && types.ExprString(sel.X) == "testenv" {
			return true
		}
	}
	return false
}

// callsParallel reports whether a statement calls t.Parallel for the test itself, and not for a subtest. A condition
// around the call is ignored: tests use one only to run alone in the torture tier, where scripts/torture runs all alone.
func callsParallel(s ast.Stmt) (found bool) {
	ast.Inspect(s, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok && types.ExprString(call.Fun) == "t.Parallel" {
			found = true
		}
		_, subtest := n.(*ast.FuncLit)
		return !subtest
	})
	return found
}

// compiled reports whether the make targets compile a file on any supported processor.
func compiled(path string) bool {
	return slices.ContainsFunc([]string{"amd64", "arm64"}, func(arch string) bool {
		c := build.Default
		c.GOARCH, c.CgoEnabled, c.BuildTags = arch, false, []string{"grpcnotrace", "embedcore"}
		ok, err := c.MatchFile(filepath.Split(path))
		return ok && err == nil
	})
}
