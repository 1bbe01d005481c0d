package compose

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
	"google.golang.org/protobuf/encoding/prototext"
)

// files is the content of the directory /My App.
type files map[string]string

func (f files) input() Input {
	return Input{Dir: "/My App", Env: map[string]string{"HOME": "/home/ana"}, ReadFile: func(path string) ([]byte, error) {
		if text, ok := f[strings.TrimPrefix(path, "/My App/")]; ok {
			return []byte(text), nil
		}
		return nil, &fs.PathError{Op: "open", Path: path, Err: fs.ErrNotExist}
	}}
}

// describe returns all of a translation that does not depend on line numbers.
func describe(a *App, err error) string {
	if err != nil {
		return "error: " + err.Error()
	}
	text := fmt.Sprintf("inactive %q, volumes %q, external %q\n", a.Inactive, a.Source.Volumes, a.External)
	for _, s := range a.Secrets {
		text += fmt.Sprintf("secret %s %q\n", s.Name, s.Value)
	}
	for _, s := range a.Services {
		text += strings.ReplaceAll(prototext.Format(s.Request), ":  ", ": ") // it varies on purpose
		if s.ImageSource != (ImageSource{}) {
			text += fmt.Sprintf("pull %d, build %+v\n", s.Pull, s.Build)
		}
		if s.VolumesFrom != nil {
			text += fmt.Sprintf("volumes from %+v\n", s.VolumesFrom)
		}
	}
	return text
}

func wantAll(t *testing.T, got string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if text, absent := strings.CutPrefix(part, "!"); strings.Contains(got, text) == absent {
			t.Errorf("want %q in\n%s", part, got)
		}
	}
}

// web is the first three lines of a file.
const web = "services:\n  web:\n    image: web\n"

var badFiles = map[string]string{
	"":                                    "compose.yaml: empty",
	"- a":                                 "mapping",
	"services: {}":                        ":1: services: there is no service",
	"services:\n  web:\n    user: a":      `:2: service "web" has neither an image`,
	"services:\n  web:\n    image: “a”":   `:3: services.web.image: "\u201ca\u201d"`,
	"a: &a [*a]":                          "compose.yaml",
	web + "    imgae: x":                  `:4: services.web.imgae: unknown key`,
	web + "    image: x":                  `:4: `,
	web + "\tuser: x":                     ":4: the line is indented with a tab",
	web + "\u00a0\u00a0\u00a0\u00a0a: b":  `:4: the line is indented with a no-break space`,
	web + "    user: caf\xe9":             ":4: the line is not UTF-8",
	web + "   user: x":                    ":4: ",
	web + "    user:\u00a0x":              ":4: a no-break space follows",
	"```yaml\n" + web:                     ":1: this line and the closing",
	web + "    build: {privileged: true}": ":4: services.web.build.privileged: a build has no",
	web + "    restart: sometimes":        ":4: services.web.restart: invalid restart policy",
	web + "    cap_add: [FLY]":            ":4: services.web.cap_add: ",
	web + "    mem_limit: much":           ":4: ",
	web + "    ports: 80":                 ":4: services.web.ports must be",
	web + "    ports: [70000:80]":         ":4: ",
	web + "    ports: [80:80/sctp]":       ":4: services.web.ports: the protocol sctp",
	web + "    env_file: absent":          ":4: services.web.env_file: open /My App/absent",
	web + "    depends_on: [db]":          `:4: service "web" depends on undefined service "db"`,
	web + "    volumes: [vol:/v]":         `:4: service "web" refers to undefined volume vol`,
	web + "    volumes: ['C:\\a:/a']":     ":4: services.web.volumes: cannot resolve",
	web + "    x-unum: {host: a.org}":     `:4: services.web.x-unum.host: unknown key`,
	web + "    x-unum: {hosts: {a: b}}":   `:4: services.web.x-unum.hosts: want a list`,
	web + "    x-unum: {patience: 5}":     `:4: services.web.x-unum.patience: want a time`,
	web + "x-unum: {}":                    ":4: x-unum: this key belongs",
	web + "  WEB: {image: x}":             "also called myapp-web",

	web + "    user: $WHO":               ":4: services.web.user: the variable WHO is not set",
	web + "    user: ${A:-a}:${WHO}":     ":4: services.web.user: the variable WHO is not set",
	web + "    user: ${A:-${WHO}}":       ":4: services.web.user: the variable WHO is not set",
	web + "    user: ${WHO:?choose one}": ":4: services.web.user: required variable WHO is missing a value: choose one",
	web + "    user: ${WHO":              ":4: services.web.user: Invalid template",
	web + "    volumes: [$DATA:/data]":   ":4: services.web.volumes: the variable DATA is not set",

	web + "    x-unum: &a {address: 192.0.2.1}\n  x: {image: x, x-unum: *a}": "192.0.2.1 is already given to service web",

	web + "    depends_on: [x]\n  x: {image: x, depends_on: [web]}":                                              ":4: dependency cycle detected: web -> x -> web",
	web + "    ports: [80:80]\n  x: {image: x, ports: [80:81]}":                                                  ":5: services.x.ports: port 80 is already given to service web",
	web + "    x-unum: &h {hosts: a.org}\n  x: {image: x, x-unum: *h}":                                           "host a.org is already given to service web",
	web + "    secrets: [s]\nsecrets: {s: {environment: S}}":                                                     ":5: secrets.s.environment: the variable S is not set",
	web + "    extends: x\n  x: {image: x, profiles: [p]}\n  y: {network_mode: 'container:a', image: y}":         ":6: services.y.network_mode: ",
	"x-base: &base\n  pid: host\n" + web + "    <<: *base":                                                       ":2: services.web.pid: ",
	web + "    restart: always\n  x: {image: x, depends_on: {web: {condition: service_completed_successfully}}}": ":5: services.x.depends_on.web: web never completes",
}

func TestBadFiles(t *testing.T) {
	for text, want := range badFiles {
		if _, err := Load(t.Context(), files{"compose.yaml": text}.input()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", strings.TrimPrefix(text, web), err, want)
		}
	}
	for text, want := range map[string]string{"A=1\nB=pa$sword": ".env:2: the variable sword", "A=1\nmy key=1": ".env:2: key", "A=caf\xe9": ".env:1: the line is not UTF-8"} {
		wantAll(t, describe(Load(t.Context(), files{"compose.yaml": web, ".env": text}.input())), want)
	}
}

func TestRemarks(t *testing.T) {
	in := files{"compose.yaml": web + "    annotations: [a=b]\n    user: $WHO\n    ports: [80]\n    runtime: runc\n    x-other: 1", "compose.override.yml": ""}.input()
	in.AllowUnset, in.Files = true, []string{"compose.yaml"}
	a, err := Load(t.Context(), in)
	if err != nil {
		t.Fatal(err)
	}
	wantAll(t, strings.Join(a.Remarks, "\n"), "compose.override.yml: not read", "compose.yaml:4: services.web.annotations: has no effect",
		":5: services.web.user: the variable WHO", ":6: services.web.ports: port 80 is open only", "!:7:", ":8: services.web.x-other")
}

func TestHonouredKeysThatDiffer(t *testing.T) {
	for keys, want := range map[string]string{
		"privileged: true":    ":4: services.web.privileged: the cgroups stay read-only",
		"stdin_open: true":    ":4: services.web.stdin_open: the input stays open",
		"network_mode: host":  ":4: services.web.network_mode: the container's host name is web",
		"mem_reservation: 1g": ":4: services.web.mem_reservation: it is no soft limit",
		"deploy: {resources: {reservations: {memory: 1g}}}":                ":4: services.web.deploy.resources.reservations.memory: it is no soft limit",
		"deploy: {restart_policy: {condition: any}}":                       "!services.web",
		"restart: always\n    deploy: {restart_policy: {condition: none}}": ":4: services.web.restart: has no effect",
		"network_mode: host\n    hostname: a":                              "!services.web",
	} {
		a, err := Load(t.Context(), files{"compose.yaml": web + "    " + keys}.input())
		if err != nil {
			t.Fatal(err)
		}
		wantAll(t, strings.Join(a.Remarks, "\n"), want)
	}
}

// An unchanged file must keep its command. Later versions of go-shellwords than compose-go's own would change this one.
func TestWordsOfACommand(t *testing.T) {
	a, err := Load(t.Context(), files{"compose.yaml": web + `    command: run "a\tb" 'c\n'`}.input())
	if err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprintf("%s", a.Services[0].Request.Spec.Command); got != `[run atb c\n]` {
		t.Errorf("the words are %q", got)
	}
}

func TestUnsetVariables(t *testing.T) {
	const accepted, refused = "is not set, and counts as empty", "is not set; set it in .env"
	for _, c := range []struct{ key, env, want string }{
		{"environment: {REGION: '${REGION}'}", "A=1", accepted},
		{"environment: [REGION=$AREA]", "A=1", accepted},
		{"build: {context: ., args: {TERMS: $TERMS}}", "A=1", accepted},
		{"environment: {REGION: $REGION}", "", refused},
		{"environment: {DATA: '${TOP}/data'}", "A=1", refused},
		{"environment: {MYSQL_PWD: $A2}", "A=1", refused},
		{"environment: [LOGIN=$DB_PASSWORD]", "A=1", refused},
		{"working_dir: $TOP", "A=1", refused},
		{"environment: {B: $B}", "A=${A:-cpu}\nB=${A}", "B=cpu"},
		{"environment: {B: $B}", "B=${A}\nA=1", refused},
		{"environment: {A: $A}", "A=${A}", refused},
	} {
		a, err := Load(t.Context(), files{"compose.yaml": web + "    " + c.key, ".env": c.env}.input())
		got := describe(a, err)
		if err == nil {
			got += strings.Join(a.Remarks, "\n")
		}
		if !strings.Contains(got, c.want) || (err != nil) != (c.want == refused) {
			t.Errorf("%s with %q: got %s, want %q", c.key, c.env, got, c.want)
		}
	}
}

func TestFilesAsPeopleSaveThem(t *testing.T) {
	plain := files{"compose.yaml": web + "    env_file: a.env\n    user: $WHO\n    entrypoint:\n    - |-\n      é\n      two\n",
		".env": "WHO=ana # me\n", "a.env": "export A = \"x\ny\"\n\nWHO\n"}
	want := describe(Load(t.Context(), plain.input()))
	wantAll(t, want, `user: "ana"`, `"A=x\ny"`, `"WHO=ana"`, `"é\ntwo"`)
	crlf := strings.NewReplacer("\n", "\r\n").Replace
	for name, save := range map[string]func(string) string{"CRLF": crlf, "CR": strings.NewReplacer("\n", "\r").Replace, "no last line end": strings.TrimSpace,
		"BOM": func(s string) string { return "\ufeff" + s },
		"UTF-16": func(s string) string {
			s, _ = unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(crlf(s))
			return s
		}} {
		saved := files{}
		for path, text := range plain {
			saved[path] = save(text)
		}
		if got := describe(Load(t.Context(), saved.input())); got != want {
			t.Errorf("%s: %s", name, got)
		}
	}
}

func TestVariablesOverridesAndProfiles(t *testing.T) {
	in := files{".env": "A=file\nB=file\nC=${A}+${B}\nCOMPOSE_PROJECT_NAME=2_shop",
		"docker-compose.yml": web + "    environment: [A, B, C, UNSET, 'D=$$X${X:-}${X:+$X}${A:-$X}', E=1]\n    ports: [80:80]\n" +
			"  extra: {image: x, profiles: [more]}\n  dev: {build: {ssh: [default]}, user: $WHO, profiles: [dev]}",
		"docker-compose.override.yml": "services: {web: {environment: {E: 2}, ports: !override [81:80]}}"}.input()
	in.Env["A"] = "shell"
	wantAll(t, describe(Load(t.Context(), in)), `name: "app-2-shop-web"`, `"A=shell"`, `"B=file"`, `"C=shell+file"`, "!UNSET", `"D=$Xshell"`, `"E=2"`,
		"public: 81", "!public: 80", `!service: "extra"`)
	for profile, want := range map[string]string{"more": `name: "other-extra"`, "dev": "docker-compose.yml:7: services.dev.build", "mroe": `no service has the profile "mroe"`} {
		in.Name, in.Profiles = "other", []string{profile}
		wantAll(t, describe(Load(t.Context(), in)), want)
	}
}

func write(t *testing.T, content files) (dir string) {
	dir = t.TempDir()
	for name, text := range content {
		os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestFurtherFiles(t *testing.T) {
	a, err := Load(t.Context(), Input{Dir: write(t, files{
		"compose.yaml": web + `    extends: {file: lib/base.yaml, service: base}
    networks: [n]
    volumes: [vol:/v]
    secrets: [s]
    configs: [c]
version: "3"
include: [{path: lib/db.yaml, env_file: db.env, project_directory: other}]
networks: {n: {external: {name: n1}}}
volumes: {vol: {external: {name: v1}}}
secrets: {s: {external: {name: s1}}}
configs: {c: {external: {name: c1}}}`,
		"lib/base.yaml": "services:\n  base:\n    volumes: [./a:/a]\n    cpu_shares: 2",
		"lib/db.yaml":   "services:\n  db:\n    image: $IMAGE\n    volumes: [./b:/b]\n    cpuset: '0'", "db.env": "IMAGE=pg", "other/b": ""})})
	if err != nil {
		t.Fatal(err)
	}
	wantAll(t, describe(a, nil), "source=./lib/a,", "source=./other/b,", `image: "pg"`, `"n1"`, "source=v1,", `"s1"`, `"c1"`)
	wantAll(t, strings.Join(a.Remarks, "\n"), "lib/base.yaml:4: services.web.cpu_shares", "lib/db.yaml:5: services.db.cpuset")
}

func TestNothingIsReadWithTheRightsOfTheProcess(t *testing.T) {
	t.Setenv("PRIVATE", "leaked")
	dir := write(t, files{"env": "A=leaked", "yaml": "services: {x: {image: x, user: leaked}}"})
	for _, text := range []string{"    user: $PRIVATE", "    environment: [PRIVATE]", "    env_file: DIR/env", "    label_file: [DIR/env]",
		"    secrets: [s]\nsecrets: {s: {file: DIR/env}}", "    secrets: [s]\nsecrets: {s: {environment: PRIVATE}}",
		"    extends: {file: DIR/yaml, service: x}", "include: [DIR/yaml]",
		"    hostname: &k file\n    extends: {*k : DIR/yaml, service: x}", "    hostname: &k include\n*k : [DIR/yaml]"} {
		wantAll(t, describe(Load(t.Context(), files{"compose.yaml": web + strings.ReplaceAll(text, "DIR", dir)}.input())), "!leaked")
	}
}

func TestLongNamesStayApart(t *testing.T) {
	long := strings.Repeat("x", 70)
	if a, b := ServiceName("app", long+"a"), ServiceName("app", long+"b"); a == b || len(a) != maxLabel {
		t.Errorf("%s and %s", a, b)
	}
}

func FuzzLoad(f *testing.F) {
	f.Add(sample(f), "TOKEN=1")
	for text := range badFiles {
		f.Add(text, "WHO=$A")
	}
	f.Fuzz(func(t *testing.T, text, env string) {
		if a, err := Load(t.Context(), files{"compose.yaml": text, ".env": env, "raw.env": env}.input()); err == nil && len(a.Services) == 0 {
			t.Error("neither services nor an error")
		}
	})
}
