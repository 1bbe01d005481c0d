package servicecmd

import (
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
	"google.golang.org/protobuf/proto"
)

const shop = `[service.web] # before db
command = ["sh", "-c", """
echo é
exec ./web"""]
replicas = 3
ports = ["80:8000", 9000]
env = { A = "x=y", N = 5 }
mem = "1GiB"

[service.db]
command = ["./db"]
dir = "data"
`

func TestFilesAsPeopleSaveThem(t *testing.T) {
	want, err := parseItems("f", "/", strings.NewReader(shop))
	if err != nil {
		t.Fatal(err)
	}
	web, db := want[0].(*serviceItem).req, want[1].(*serviceItem).req
	if web.Name != "web" || web.Replicas != 3 || web.Spec.Ports[1].Target != 9000 || web.Spec.Memory != 1<<30 ||
		strings.Join(convert[string](web.Spec.Env), " ") != "A=x=y N=5" || db.Replicas != 1 || string(db.Spec.Dir) != "/data" {
		t.Errorf("read %v and %v", web, db)
	}
	crlf := strings.ReplaceAll(shop, "\n", "\r\n")
	utf16, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(crlf)
	for _, text := range []string{crlf, strings.ReplaceAll(shop, "\n", "\r"), "\ufeff" + shop, utf16, strings.TrimSpace(shop)} {
		if got, err := parseItems("f", "/", strings.NewReader(text)); err != nil || !proto.Equal(got[0].(*serviceItem).req, web) {
			t.Errorf("%q is read differently: %v", text, err)
		}
	}
}

func TestPullTakesNoPolicy(t *testing.T) {
	for _, args := range []string{"--pull always", "-f compose.yaml --pull never"} {
		cmd := applyCommand()
		cmd.SilenceErrors, cmd.SilenceUsage = true, true
		cmd.SetArgs(strings.Fields(args))
		if err := cmd.Execute(); err == nil || !strings.Contains(err.Error(), "--pull takes no value") {
			t.Errorf("%s: %v", args, err)
		}
	}
}

var badFiles = map[string]string{
	"":                                      "no [service.NAME]",
	shop + "replcas = 2":                    `f:13: service.db.replcas: unknown key "replcas"`,
	shop + "[services.x]":                   `f:13: services: unknown key`,
	shop + "dir = 'x'":                      "f:13: ",
	shop + "[service.web]":                  "f:13: ",
	shop + "user = “ana”":                   "f:13: ",
	shop + "cpus =\u00a01":                  "no-break space",
	shop + "replicas = -1":                  "f:13: service.db.replicas: -1 is out of range",
	shop + "replicas = '2'":                 "f:13: service.db.replicas: want a whole number",
	shop + "[schedule.x]\ntz = 'Mars'":      "f:14: schedule.x.tz: unknown time zone",
	shop + "grace = 10":                     "f:13: service.db.grace: want a time",
	shop + "env.V = 1.10":                   "f:13: service.db.env.V: want a string",
	shop + "ports = ['70000']":              "f:13: service.db.ports: invalid port",
	shop + "ports = [80]":                   `f:10: service.db: port 80 is already given to service "web"`,
	"\n[[service]]\nname = 'x'":             "f:2: service: want a table, as in [service.NAME]",
	"[service]\n\nx = { command = 'a b' }":  "f:3: service.x.command: want a list",
	"[service.x]\n\"\\u001b\" = 1":          `f:2: service.x.?: unknown key`,
	"[service.x]\ncommand = ['caf\xe9']\n#": "f:2: ",
}

func TestBadFiles(t *testing.T) {
	for text, want := range badFiles {
		if _, err := parseItems("f", "/", strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", strings.TrimPrefix(text, shop), err, want)
		}
	}
}

func FuzzFile(f *testing.F) {
	f.Add(shop)
	for text := range badFiles {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if items, err := parseItems("f", "/", strings.NewReader(text)); err == nil && len(items) == 0 {
			t.Error("neither items nor an error")
		}
	})
}

func TestLinesOfTwoJobsStayApart(t *testing.T) {
	var out strings.Builder
	p := prefixer{w: &out}
	p.write(1, []byte("a\nb"))
	p.write(1, []byte("c"))
	p.write(2, []byte("d"))
	if p.endLine(); out.String() != "1 | a\n1 | bc\n2 | d\n" {
		t.Errorf("got %q", &out)
	}
}

func TestMergeDataReachesTheServicesThatMountIt(t *testing.T) {
	const text = "[service.a]\nimage = 'x'\nmounts = ['./conf:/conf']\n[service.b]\nimage = 'x'\nmounts = ['./src:/src', 'conf:/conf']"
	items, err := parseItems("f", t.TempDir(), strings.NewReader(text))
	if err == nil {
		err = assignMerges(items, []string{"conf/"})
	}
	if err != nil {
		t.Fatal(err)
	}
	if a, b := items[0].(*serviceItem).merge, items[1].(*serviceItem).merge; len(a) != 1 || len(b) != 0 {
		t.Errorf("a merges %q, and b %q", a, b)
	}
	if err := assignMerges(items, []string{"./cnof"}); err == nil {
		t.Error("a path that nothing mounts was accepted")
	}
}
