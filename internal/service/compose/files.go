package compose

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
)

// MaxFile bounds each file, in bytes.
const MaxFile = 1 << 20

// usualNames are in Docker's order of preference.
var usualNames = []string{"compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"}

func (r *reader) abs(path string) string {
	if path = r.expandHome(path); filepath.IsAbs(path) || path == "-" {
		return path
	}
	return filepath.Join(r.in.Dir, path)
}

func (r *reader) expandHome(path string) string {
	if home := r.in.Env["HOME"]; home != "" && (path == "~" || strings.HasPrefix(path, "~/")) {
		return filepath.Join(home, path[1:])
	}
	return path
}

// shown returns a file's name for messages.
func (r *reader) shown(path string) string {
	if path == "-" {
		return "standard input"
	}
	return strings.TrimPrefix(path, r.in.Dir+"/")
}

func (r *reader) read(path string) (data []byte, err error) {
	path = r.abs(path)
	switch draft, unsaved := r.in.Drafts[path]; {
	case unsaved:
		data = []byte(draft)
	case path == "-":
		data = r.in.Text
	case r.in.ReadFile != nil:
		data, err = r.in.ReadFile(path)
	default:
		var f *os.File
		if f, err = os.Open(path); err == nil {
			defer f.Close()
			data, err = io.ReadAll(io.LimitReader(f, MaxFile+1))
		}
	}
	if len(data) > MaxFile {
		return nil, errs.E(errs.TooLarge, "", r.shown(path), "the file exceeds %d MiB", MaxFile>>20)
	}
	return data, err
}

// readText returns a file as UTF-8 with Unix line ends.
func (r *reader) readText(path string) (string, error) {
	data, err := r.read(path)
	if err != nil {
		return "", err
	}
	if data = textfile.Decode(data); bytes.IndexByte(data, 0) >= 0 { // a variable's value would pass it on
		return "", errs.E(errs.Invalid, "", r.shown(path), "not a text file: it contains a NUL byte").WithRemedy("save it as UTF-8")
	}
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(data)), nil
}

func missing(err error) bool { return errors.Is(err, fs.ErrNotExist) || errs.Has(err, errs.NotFound) }

// firstUsual returns the first file that exists under a usual name with infix before its extension, or "".
func (r *reader) firstUsual(infix string) string {
	for _, name := range usualNames {
		path := r.abs(strings.Replace(name, ".", infix+".", 1))
		if _, err := r.read(path); !missing(err) {
			return path
		}
	}
	return ""
}

// findFiles returns the absolute paths of the Compose files.
func (r *reader) findFiles() (paths []string, _ error) {
	given, override := r.in.Files, r.firstUsual(".override")
	if list := r.env["COMPOSE_FILE"]; len(given) == 0 && list != "" {
		given = strings.Split(list, cmp.Or(r.env["COMPOSE_PATH_SEPARATOR"], ":"))
	}
	for _, path := range given {
		paths = append(paths, r.abs(path))
	}
	if len(paths) == 1 && override != "" && slices.Contains(usualNames, filepath.Base(paths[0])) {
		r.findings = append(r.findings, finding{place: place{file: r.shown(override)}, text: "not read: name it too, or name only the directory"})
	}
	switch main := r.firstUsual(""); {
	case len(paths) > 0:
		return paths, nil
	case main == "":
		return nil, errs.E(errs.NotFound, "", "", "%s has no compose.yaml or docker-compose.yml", r.in.Dir).WithRemedy("unum apply FILE")
	case override != "":
		return []string{main, override}, nil
	default:
		return []string{main}, nil
	}
}
