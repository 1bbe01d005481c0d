package config

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

func write(t *testing.T, text string) string {
	t.Helper()
	p := filepath.Join(t.TempDir(), "unum.toml")
	if err := os.WriteFile(p, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return p
}

// TestOrder: the flag goes over the file, the file over the default, and each
// value says where it came from.
func TestOrder(t *testing.T) {
	p := write(t, "# mine\nmount = \"/tree\"\nshare = 0.5\n\nlog-level = \"DEBUG\"\nlabels = [\"place=attic\", \"owner=ana\"]\nmetrics = \"\"\n")
	fl := &Flags{}
	for _, f := range fl.List() {
		if f.Name() == "mount" {
			if err := f.Set("/first"); err != nil {
				t.Fatal(err)
			}
			if err := f.Set("/flag"); err != nil { // the last holds
				t.Fatal(err)
			}
		}
	}
	l, err := Load(p, fl)
	if err != nil {
		t.Fatal(err)
	}
	if l.Mount != "/flag" || l.Share != 0.5 || l.LogLevel != slog.LevelDebug || l.Metrics != "" || l.Labels["place"] != "attic" || l.Dir != Default().Dir {
		t.Errorf("%+v", l.Settings)
	}
	got := ""
	for _, v := range l.Values() {
		got += v.Name + "=" + v.Value + " " + strings.Replace(v.Source, p, "FILE", 1) + "\n"
	}
	want := `dir=/var/lib/unum default
mount=/flag flag
addr= default
share=0.5 FILE:3
log-level=debug FILE:5
log-format=text default
metrics= FILE:7
labels=owner=ana,place=attic FILE:6
job-output=1GiB default
job-subnet=10.213.0.0/16 default
cache-size=10GiB default
weak-link=0 default
disks= default
block-disks=all default
retire-disks= default
key-command= default
resources= default
mail-command= default
lend=always default
suspend-command= default
wake=lan default
wake-command= default
console-addr=127.0.0.1:7404 default
dns-addr= default
hosts-file=/etc/hosts default
nfs-port=2049 default
s3-port=7402 default
webdav-port=7403 default
tls-cert= default
tls-key= default
tls-names= default
`
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	if a := strings.Join(fl.Args(), " "); a != "--mount /flag" {
		t.Errorf("args %q", a)
	}
}

// TestRefused: what is wrong in a file is named with its line, and what was
// probably meant.
func TestRefused(t *testing.T) {
	for text, want := range map[string]string{
		"dir = \"/a\"\n\nmuont = \"/b\"\n":                      `FILE:3: unknown setting "muont"; did you mean mount?`,
		"x = 1\n":                                               `FILE:1: unknown setting "x"; valid names are dir, mount,`,
		"log_level = \"info\"":                                  `did you mean log-level?`,
		"[node]\ndir = \"/a\"\n":                                `FILE:1: unknown setting "node"`,
		"mount.point = \"/a\"\n":                                `FILE:1: mount: expected a string, in quotes`,
		"dir = \"/a\"\ndir = \"/b\"\n":                          `FILE: line 2: dir is already set on line 1`,
		"\n\ndir = /a\n":                                        `FILE:3`,
		"dir = 5\n":                                             `FILE:1: dir: expected a string`,
		"dir = \"data\"\n":                                      `"data" is not an absolute path`,
		"\nshare = \"0.5\"\n":                                   `FILE:2: share: expected a number`,
		"share = 1.5\n":                                         `"1.5" is not a number from 0 to 1`,
		"share = nan\n":                                         `is not a number from 0 to 1`,
		"log-format = \"yaml\"\n":                               `"yaml" is not one of text, json`,
		"log-level = \"INFO+2\"\n":                              `is not one of debug, info, warn, error`,
		"metrics = \"7401\"\n":                                  `"7401" is not host:port`,
		"addr = \"alpha:70000\"\n":                              `is not host:port`,
		"labels = \"owner=ana\"\n":                              `expected a list of strings`,
		"labels = [\"owner\"]\n":                                `"owner" is not key=value`,
		"labels = [\"failure-domian=r1\"]\n":                    `did you mean failure-domain?`,
		"labels = [\"owner=a\", \"owner=b\"]\n":                 `label owner is given twice`,
		"labels = [\"owner=a,place=b\"]\n":                      `expected a list such as`,
		"labels = [\"owner=" + strings.Repeat("x", 200) + "\"]": `FILE:1`,
		strings.Repeat("#", maxFile+1):                          `the file is larger than 1MiB`,
	} {
		p := write(t, text)
		_, err := Load(p, nil)
		if err == nil || !strings.Contains(strings.ReplaceAll(err.Error(), p, "FILE"), want) {
			t.Errorf("%.40q: %v, want %q", text, err, want)
		} else if !errs.Has(err, errs.Invalid) && !errs.Has(err, errs.TooLarge) {
			t.Errorf("%.40q: class %v", text, errs.ClassOf(err))
		}
	}
}

// TestSavedByOthers: the same file of an editor that marks it, or writes UTF-16.
func TestSavedByOthers(t *testing.T) {
	for _, text := range []string{"\ufeffmount = \"/tree\"\r\n", "\xff\xfe" + strings.Join(strings.Split("mount = '/tree'\r\n", ""), "\x00") + "\x00"} {
		if l, err := Load(write(t, text), nil); err != nil || l.Mount != "/tree" {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// TestMissingFile: only the default file may be missing, and "" is none.
func TestMissingFile(t *testing.T) {
	none := filepath.Join(t.TempDir(), "none.toml")
	if _, err := Load(none, nil); !errs.Has(err, errs.NotFound) {
		t.Errorf("%v", err)
	}
	if _, err := Load("", nil); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(DefaultFile); os.IsNotExist(err) {
		if l, err := Load(DefaultFile, nil); err != nil || l.Mount != "/unum" {
			t.Errorf("%v", err)
		}
	}
	dir := t.TempDir()
	if _, err := Load(dir, nil); err == nil || strings.Count(err.Error(), dir) != 1 {
		t.Errorf("%v", err)
	}
}

// TestExample: the example changes nothing, and with its comment marks taken away
// it says all defaults.
func TestExample(t *testing.T) {
	ex := Example()
	l, err := Load(write(t, ex), nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range l.Values() {
		if v.Source != "default" {
			t.Errorf("%+v", v)
		}
	}
	var said strings.Builder
	for line := range strings.Lines(ex) {
		if strings.HasPrefix(line, "#") && !strings.HasPrefix(line, "# ") {
			line = line[1:]
		}
		said.WriteString(line)
	}
	m, err := Load(write(t, said.String()), nil)
	if err != nil {
		t.Fatal(err)
	}
	for i, v := range m.Values() {
		if v.Source == "default" || v.Value != l.Values()[i].Value {
			t.Errorf("%+v, default %q", v, l.Values()[i].Value)
		}
	}
}

// TestFlagsAreTheSettings: every flag refuses what the file refuses.
func TestFlagsAreTheSettings(t *testing.T) {
	fl := &Flags{}
	bad := map[string]string{"dir": "", "key-command": "a\nb", "mount": "", "addr": "a:b", "share": "2", "log-level": "loud", "log-format": "xml", "metrics": "x", "labels": "a=b", "weak-link": "-5ms", "cache-size": "-1", "job-subnet": "10.0.0.1/16", "job-output": "64X", "mail-command": "sendmail", "resources": "gpu", "wake": "ff:ff:ff:ff:ff:ff", "suspend-command": "a\x00", "wake-command": "a\x00", "lend": "sometimes",
		"disks": "relative", "block-disks": "ssd", "retire-disks": "/a,/a/", "console-addr": "x", "dns-addr": "53", "nfs-port": "0", "s3-port": "65536", "webdav-port": "dav", "tls-names": "a b"}
	for _, f := range fl.List() {
		b, ok := bad[f.Name()]
		if !ok && f.Type() != "FILE" { // any name can be a file's
			t.Errorf("no bad value known for %s", f.Name())
		} else if ok && f.Set(b) == nil {
			t.Errorf("%s took %q", f.Name(), b)
		}
		if f.Help() == "" || f.Type() == "" {
			t.Errorf("%s explains nothing", f.Name())
		}
	}
	if len(fl.Args()) != 0 {
		t.Errorf("what was refused was kept: %v", fl.Args())
	}
	wd, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	if err := fl.List()[0].Set("data"); err != nil || fl.Args()[1] != filepath.Join(wd, "data") {
		t.Errorf("%v, %v", fl.Args(), err)
	}
}

func TestCertificateSettings(t *testing.T) {
	for text, want := range map[string]string{
		"tls-cert = '/etc/c.pem'":                          "must be set together",
		"tls-cert = 'c.pem'\ntls-key = '/etc/k.pem'":       "not an absolute path",
		"tls-cert = '/etc/c.pem'\ntls-key = '/unum/k.pem'": "from the shared file system",
		"tls-names = ['https://nas.example.org']":          "neither a host name nor an address",
	} {
		if _, err := Load(write(t, text), nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v; want %q", text, err, want)
		}
	}
	l, err := Load(write(t, "tls-cert = '/c.pem'\ntls-key = '/k.pem'\ntls-names = ['nas.example.org', '::1']\ns3-port = 443"), nil)
	if err != nil || l.Gateways.TLSKey != "/k.pem" || len(l.Gateways.TLSNames) != 2 || l.Gateways.S3Port != 443 {
		t.Fatalf("%+v, %v", l, err)
	}
}

func FuzzParse(f *testing.F) {
	for _, s := range []string{"", Example(), "dir=\"/a\"", "[a]\nb=1", "labels=[\"owner=x\"]", "a.b.c=1", "'x'=2", "share=1e400"} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		l := &Loaded{Settings: Default(), source: map[string]string{}}
		if err := l.parse("f", b); err != nil {
			if !errs.Has(err, errs.Invalid) {
				t.Errorf("class %v: %v", errs.ClassOf(err), err)
			}
			return
		}
		for _, v := range l.Values() { // what was taken is taken again
			if v.Value != "" && v.Source != "default" {
				for _, k := range keys() {
					if k.name == v.Name {
						if err := k.set(&Settings{}, v.Value); err != nil {
							t.Error(err)
						}
					}
				}
			}
		}
	})
}
