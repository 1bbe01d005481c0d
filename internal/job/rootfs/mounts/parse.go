package mounts

import (
	"encoding/csv"
	"errors"
	"fmt"
	"path"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// Parse reads [SOURCE:]TARGET[:OPTIONS], or KEY=VALUE pairs as in Docker's --mount. A path may still be relative.
func Parse(text string) (m jobstate.Mount, err error) {
	if i := strings.IndexAny(text, "=:/"); i >= 0 && text[i] == '=' {
		m.Kind = jobstate.VolumeMount
		err = setOptions(&m, text)
	} else {
		err = parseShort(&m, text)
	}
	if err == nil {
		clean(&m)
		err = check(m)
	}
	if err != nil {
		return m, errs.E(errs.Invalid, "", "", "invalid mount %.200q: %w", text, err)
	}
	return m, nil
}

// ParseAll reads a list of mounts.
func ParseAll(texts []string) (list []jobstate.Mount, _ error) {
	for _, text := range texts {
		m, err := Parse(text)
		if err != nil {
			return nil, err
		}
		list = append(list, m)
	}
	return list, nil
}

// Format is the reverse of ParseAll.
func Format(list []jobstate.Mount) (texts []string) {
	for _, m := range list {
		texts = append(texts, m.String())
	}
	return texts
}

func parseShort(m *jobstate.Mount, text string) error {
	parts := strings.Split(text, ":")
	m.Kind, m.Target = jobstate.VolumeMount, text
	if len(parts) == 1 {
		return nil
	}
	if len(parts) > 3 || parts[0] == "" || parts[0][0] == '~' {
		return errors.New("want VOLUME:TARGET, /PATH:TARGET or ./PATH:TARGET, with :ro for read-only")
	}
	if m.Source, m.Target = parts[0], parts[1]; strings.Contains(m.Source, "/") || m.Source[0] == '.' {
		m.Kind, m.Create = jobstate.BindMount, true
	}
	if len(parts) == 2 {
		return nil
	}
	return setOptions(m, parts[2])
}

func setOptions(m *jobstate.Mount, text string) error {
	lines, err := csv.NewReader(strings.NewReader(text)).ReadAll()
	if err != nil || len(lines) != 1 {
		return errors.New("want options separated by commas")
	}
	for _, field := range lines[0] {
		if err := setOption(m, field); err != nil {
			return err
		}
	}
	return nil
}

func setOption(m *jobstate.Mount, field string) (err error) {
	key, value, valued := strings.Cut(field, "=")
	flag := func() (on bool) {
		if valued {
			on, err = strconv.ParseBool(value)
		}
		return on || !valued
	}
	number := func(base, bits int) uint32 {
		n, bad := strconv.ParseUint(value, base, bits)
		err = bad
		return uint32(n)
	}
	switch strings.TrimPrefix(strings.TrimPrefix(key, "volume-"), "tmpfs-") {
	case "type":
		m.Kind = jobstate.MountKind(value)
	case "source", "src":
		m.Source = value
	case "target", "destination", "dst":
		m.Target = value
	case "subpath":
		m.Subpath = value
	case "revision":
		m.Revision = value
	case "readonly", "ro":
		m.ReadOnly = flag()
	case "rw":
		m.ReadOnly = !flag()
	case "create":
		m.Create = flag()
	case "nocopy":
		m.NoCopy = flag()
	case "exec":
		m.Exec = flag()
	case "mode":
		m.Mode = number(8, 12)
	case "uid":
		m.UID = number(10, 31)
	case "gid":
		m.GID = number(10, 31)
	case "size":
		err = (*units.Size)(&m.Size).Set(value)
	default:
		return fmt.Errorf("unknown option %.100q", key)
	}
	if err != nil {
		return fmt.Errorf("invalid %s %.100q", key, value)
	}
	return nil
}

func clean(m *jobstate.Mount) {
	m.Target = path.Clean(m.Target)
	if m.Kind == jobstate.BindMount && m.Source != "" {
		m.Source = path.Clean(m.Source)
	}
	if m.Subpath = path.Clean(m.Subpath); m.Subpath == "." {
		m.Subpath = ""
	}
}
