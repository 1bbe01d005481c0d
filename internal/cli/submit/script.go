package submit

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// maxScript bounds a script in bytes, because the cluster stores a copy.
const maxScript = 1 << 20

var errBinary = errors.New("it is not a text file")

// script is a job script as UTF-8 or another extension of ASCII, with Unix line ends.
type script struct {
	name      string // for messages
	path      string // absolute; empty: it came from no file
	text      string
	converted bool // it had a byte-order mark or other line ends
}

func decodeScript(name string, raw []byte) (*script, error) {
	b := textfile.Decode(raw)
	switch {
	case bytes.IndexByte(b, 0) >= 0:
		return nil, errBinary
	case len(raw) > maxScript:
		return nil, fmt.Errorf("a script may have at most %s", units.Bytes(maxScript))
	case len(bytes.TrimSpace(b)) == 0:
		return nil, errors.New("the script is empty")
	}
	text := strings.ReplaceAll(string(b), "\r\n", "\n")
	if !strings.Contains(strings.TrimSuffix(text, "\n"), "\n") {
		text = strings.ReplaceAll(text, "\r", "\n")
	}
	text = strings.TrimSuffix(text, "\r")
	return &script{name: name, text: text, converted: text != string(raw)}, nil
}

// readScript reads a script from in, or from the named file if in is nil.
func readScript(ctx context.Context, name string, in io.Reader) (s *script, err error) {
	read := func() (*script, error) {
		path := ""
		if in == nil {
			f, err := os.Open(name)
			if err != nil {
				return nil, err
			}
			defer f.Close()
			in = f
			path, _ = filepath.Abs(name) // only for display
		}
		raw, err := io.ReadAll(io.LimitReader(in, maxScript+1))
		if err != nil {
			return nil, err
		}
		s, err := decodeScript(name, raw)
		if err == nil {
			s.path = path
		}
		return s, err
	}
	type result struct {
		s   *script
		err error
	}
	done := make(chan result, 1)
	go func() { // a signal does not interrupt a read from a terminal or a pipe
		s, err := read()
		done <- result{s, err}
	}()
	select {
	case r := <-done:
		if pe, ok := errors.AsType[*os.PathError](r.err); ok {
			r.err = pe.Err
		}
		return r.s, errs.Wrap(r.err, "read", name)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// findScript returns the script that the first argument of unum submit names, or nil if that is a command.
func findScript(ctx context.Context, name string) (*script, error) {
	if !strings.Contains(name, "/") {
		if _, err := exec.LookPath(name); err == nil {
			return nil, nil
		}
	}
	if st, err := os.Stat(name); err != nil || st.IsDir() || frontend.IsModule(name) {
		return nil, nil
	}
	s, err := readScript(ctx, name, nil)
	if errors.Is(err, errBinary) || errors.Is(err, os.ErrPermission) {
		return nil, nil
	}
	return s, err
}

// useScript makes s the job's program and applies its directives. A script without a #! line is refused if strict is
// set, except that PBS needs none.
func (j *job) useScript(s *script, strict bool) {
	j.script, j.req.Tags[ScriptTag] = s, api.Text(s.path)
	j.at = origin{source: s.name}
	defer func() { j.at = origin{} }()
	if s.converted {
		j.remark("converted from another system's text format (line ends or byte-order mark); the file itself is unchanged")
	}
	j.applyDirectives(s)

	j.at = origin{source: s.name}
	text := strings.TrimLeft(s.text, " \t\n")
	switch ext := filepath.Ext(s.name); {
	case strings.HasPrefix(text, "#!"):
	case j.req.PbsVariables:
		text = "#!" + cmp.Or(j.pbs.shell, os.Getenv("SHELL"), "/bin/sh") + "\n" + s.text
	case !strict && (ext == "" || ext == ".sh" || j.req.SlurmVariables):
		text = "#!/bin/sh\n" + s.text
	default:
		j.fault(errors.New("the first line must start with #! and the path of an interpreter, as in #!/bin/bash"))
	}
	j.req.Script = []byte(text)
}

// interpreters are the commands that usually run job scripts, without version numbers.
var interpreters = []string{"sh", "bash", "dash", "zsh", "ksh", "csh", "tcsh", "python", "perl", "ruby", "julia", "Rscript"}

// noteInterpretedScript looks at the file that a command such as bash job.sh runs. The job reads that file in place,
// so its directives cannot apply.
func (j *job) noteInterpretedScript(ctx context.Context, args []string) {
	i := slices.IndexFunc(args, func(arg string) bool { return !strings.HasPrefix(arg, "-") })
	if i < 0 || !slices.Contains(interpreters, strings.TrimRight(filepath.Base(string(j.req.Argv[0])), "0123456789.")) {
		return
	}
	if st, err := os.Stat(args[i]); err != nil || !st.Mode().IsRegular() || st.Size() > maxScript {
		return
	}
	if j.interpreted, _ = readScript(ctx, args[i], nil); j.interpreted == nil {
		return
	}
	for line := range strings.Lines(j.interpreted.text) {
		if mark := markOf(line); mark != "" {
			j.remark("the %s lines of %s have no effect, because it is an argument of %s; submit %[2]s itself to use them", mark, args[i], j.req.Argv[0])
			return
		}
	}
}

// readsSlurmVariables reports whether the job's script or command mentions one. Unset, it would read as empty text.
func (j *job) readsSlurmVariables() bool {
	const prefix = "SLURM_"
	s := cmp.Or(j.script, j.interpreted)
	return s != nil && strings.Contains(s.text, prefix) || bytes.Contains(bytes.Join(j.req.Argv, nil), []byte(prefix))
}

// find returns the number of the first line that is no comment, contains word and matches pattern, or 0.
func (s *script) find(word, pattern string) (number int) {
	if !strings.Contains(s.text, word) { // most scripts need not pay for compiling the pattern
		return 0
	}
	re := regexp.MustCompile(pattern)
	for line := range strings.Lines(s.text) {
		if number++; !strings.HasPrefix(strings.TrimSpace(line), "#") && re.MatchString(line) {
			return number
		}
	}
	return 0
}

// checkProgram warns of what will probably make the job fail. It cannot be sure: other nodes may have other programs,
// and an earlier job may create one.
func (j *job) checkProgram(p *jobapi.Program) {
	if j.req.Root != "" || string(j.req.Argv[0]) == jobapi.WasmName {
		return
	}
	if j.script != nil {
		if line := j.script.find("module", `^(.*[;&])?\s*module\s+(load|add|purge|use|unload|swap|switch|restore|reset|list)\b`); line > 0 {
			if _, err := exec.LookPath("module"); err != nil && p.Getenv("BASH_FUNC_module%%") == "" && p.Getenv("MODULESHOME") == "" {
				j.remark("%s:%d: the script calls module, which this environment does not have", j.script.name, line)
			}
		}
		if line := j.script.find("dirname", `dirname.*\$\{?(0|BASH_SOURCE)`); line > 0 {
			j.remark("%s:%d: the job runs a copy of the script, so $0 does not lead to the script's directory", j.script.name, line)
		}
		return
	}
	name := string(j.req.Argv[0])
	file := name
	if strings.Contains(name, "/") && !filepath.IsAbs(name) {
		file = string(j.req.Cwd) + "/" + name
	}
	if _, err := exec.LookPath(file); err != nil && strings.ContainsAny(name, " |;>") {
		j.remark("there is no command %q on this machine; to run a shell command, submit sh -c '...'", name)
	} else if err != nil {
		j.remark("there is no executable command %q on this machine; the job fails unless its node has one", name)
	}
	if line := bytes.Join(j.req.Argv, []byte(" ")); bytes.Contains(line, []byte("$UNUM_TASK")) && !regexp.MustCompile(` -[a-z]*c `).Match(line) {
		j.remark("only a shell expands $UNUM_TASK; submit sh -c '...' or a script")
	}
}
