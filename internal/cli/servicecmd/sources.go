package servicecmd

import (
	"context"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/service/compose"
)

// source is the first argument of apply.
type source struct {
	name   string
	dir    string // where relative paths start
	text   []byte // nil for a directory
	stream bool   // it cannot be read again
}

func readSource(path string, stdin io.Reader) (s source, err error) {
	s = source{name: "standard input", dir: ".", stream: true}
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return s, err
		}
		defer f.Close()
		info, err := f.Stat()
		if err != nil || info.IsDir() {
			return source{name: path, dir: path}, err
		}
		if s.name, stdin = path, f; info.Mode().IsRegular() && filepath.Dir(path) != "/dev" { // not as from <(COMMAND)
			s.dir, s.stream = filepath.Dir(path), false
		}
	}
	if s.text, err = io.ReadAll(io.LimitReader(stdin, compose.MaxFile+1)); len(s.text) > compose.MaxFile {
		err = errs.E(errs.TooLarge, "", s.name, "the file exceeds %d MiB", compose.MaxFile>>20)
	}
	return s, err
}

// readDrafts is readSource for a Compose file that need not be saved yet.
func readDrafts(path string, stdin io.Reader, in *compose.Input) (source, error) {
	return source{name: path, dir: filepath.Dir(path), text: []byte{}}, json.NewDecoder(stdin).Decode(&in.Drafts)
}

// isCompose tells a Compose file from TOML by its first statement, or else by its name.
func (s source) isCompose() bool {
	text := textfile.Decode(s.text)
	return s.text == nil || regexp.MustCompile(`^(\s|#[^\r\n]*[\r\n])*(---|%YAML|\{|["']?[\w.-]+["']? *:)`).Match(text) ||
		slices.Contains([]string{".yaml", ".yml"}, strings.ToLower(filepath.Ext(s.name)))
}

// load translates a Compose file with this process's variables.
func (s source) load(ctx context.Context, in compose.Input, overrides []string) (*compose.App, error) {
	dir, err := absolute(s.dir, "")
	if err != nil {
		return nil, err
	}
	switch in.Dir = string(dir); {
	case s.stream:
		in.Files, in.Text = []string{"-"}, s.text
	case s.text != nil:
		in.Files = []string{filepath.Join(in.Dir, filepath.Base(s.name))}
	case len(overrides) > 0:
		return nil, errs.E(errs.Invalid, "", "", "want either a directory or files")
	}
	for _, paths := range [][]string{overrides, in.EnvFiles} {
		for i := range paths {
			if paths[i], err = filepath.Abs(paths[i]); err != nil {
				return nil, err
			}
		}
	}
	in.Files, in.Env = append(in.Files, overrides...), map[string]string{}
	for _, pair := range os.Environ() {
		name, value, _ := strings.Cut(pair, "=")
		in.Env[name] = value
	}
	return compose.Load(ctx, in)
}
