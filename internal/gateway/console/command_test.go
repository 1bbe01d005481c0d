package console

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

func TestCommandHasOnlyTheUsersRights(t *testing.T) {
	testenv.Root(t, "runs a command as another user")
	rig, private := newRig(t, func(c *Config) { c.Program = "/bin/sh" }), filepath.Join(t.TempDir(), "private")
	defer unix.Umask(unix.Umask(0))
	t.Setenv("OF_THE_DAEMON", "variable")
	inherited, err := unix.Open(private, unix.O_CREAT, 0o600)
	rig.must(err)
	defer unix.Close(inherited)
	r := &request{session: &session{cred: socket.Cred{UID: 4321, GID: 4322, Groups: []uint32{4323}}}, ctx: t.Context(), server: rig.Server}
	script := fmt.Sprintf(`echo unum: $(id -u; id -G; umask; cat /dev/stdin; test -r %s && echo file; test -L /proc/$$/fd/%d && echo descriptor) $OF_THE_DAEMON; exit 1`, private, inherited)
	if _, err := r.run("", "input", "-c", script); err == nil || err.Error() != "4321 4322 4323 0022 input" {
		t.Errorf("got %v", err)
	}
}

func TestInvalidFormsAreRefused(t *testing.T) {
	v := newRig(t).visitor(4321)
	for _, name := range []string{"a%2Fb", "-x", "Shop", ".apps"} {
		v.want(http.StatusBadRequest, "POST /api/apps/"+name+"/apply", "")
	}
	v.want(http.StatusBadRequest, "POST /api/vms", `{"name": 1}`)
}

func TestEditingRepeatsTheLastApply(t *testing.T) {
	source := func(dir, env string, files ...string) (appSource, error) {
		p := &api.AppSource{Dir: []byte(dir), EnvFiles: [][]byte{[]byte(env)}, Profiles: []string{"p"}}
		for _, file := range files {
			p.Files = append(p.Files, []byte(file))
		}
		return sourceOf("/unum", p)
	}
	s, err := source("/unum/a", "/unum/e", "/unum/a/1", "/unum/2")
	if got := fmt.Sprint(s.files, s.args); err != nil || got != "[/a/1 /e] [--profile=p --env-file=/unum/e /unum/a/1 /unum/2]" {
		t.Errorf("got %s, %v", got, err)
	}
	for _, c := range []string{"/a /unum/e /a/1", "/unum/a /e /unum/a/1", "/unum/a /unum/e -", "/unum/a /unum/e /unum/a/1 /2", "/unum/a /unum/e /unum/b/1", "/unum /unum/e"} {
		words := strings.Fields(c)
		if _, err := source(words[0], words[1], words[2:]...); err == nil {
			t.Errorf("%s is accepted", c)
		}
	}
}
