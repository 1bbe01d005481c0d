package imagebuild

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/imagebuild/userns"
	"github.com/unum-os/unum/internal/job/rootfs/attrs"
	"github.com/unum-os/unum/internal/job/rootfs/image"
	"github.com/unum-os/unum/internal/job/rootfs/userstore"
)

// commandName is the argv[0] that makes the test binary a user's command. It does the job's work itself.
const commandName = "build-command"

func TestMain(m *testing.M) {
	var err error
	switch ctx := context.Background(); os.Args[0] {
	case workerArgs[0]:
		err = Worker(ctx)
	case commandName:
		err = command(ctx, os.Args[1], os.Args[2])
	default:
		os.Exit(m.Run())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func command(ctx context.Context, store, name string) error {
	var s Spec
	if err := json.NewDecoder(os.Stdin).Decode(&s); err != nil {
		return err
	}
	b := Builder{Store: &userstore.Store{Dir: store, Processor: runtime.GOARCH}, Output: os.Stderr,
		run: func(ctx context.Context, o *order, w io.Writer) (string, error) { return o.carryOut(ctx, w) }}
	if _, err := b.Build(ctx, &s, name); err != nil {
		return err
	}
	return b.Publish(ctx)
}

// rig builds with the real buildah, as a user, in the directory context.
type rig struct {
	*testing.T
	top   string
	uid   uint32
	store userstore.Store
}

func newRig(t *testing.T, uid uint32) *rig {
	testenv.Root(t, "builds have several user IDs")
	for _, name := range []string{"buildah", "runc", "busybox"} {
		testenv.Program(t, name)
	}
	r := &rig{T: t, top: t.TempDir(), uid: uid}
	r.store = userstore.Store{Dir: r.top + "/store", Processor: runtime.GOARCH}
	r.sh(fmt.Sprintf("chmod 755 . ..; cp /proc/%d/exe program; mkdir store tmp context; cp $(command -v busybox) context; chown -R %d store tmp context", os.Getpid(), uid))
	daemon := socket.New(socket.Config{Path: r.top + "/socket", Log: slog.Default()})
	daemon.Handle(userns.VerbMap, func(_ context.Context, c *socket.Conn, _ []byte) error {
		first, count := container.Subordinate(c.Peer.UID)
		return userns.Map(c.Peer, attrs.Range{First: first, Count: count})
	})
	go daemon.Run(t.Context())
	testenv.Await(t, "the socket", func() bool {
		st, err := os.Stat(r.top + "/socket")
		return err == nil && st.Mode()&0o002 != 0
	})
	r.build("base", Spec{Inline: `FROM scratch
		COPY busybox /bin/
		RUN ["/bin/busybox", "--install", "-s", "/bin"]
		RUN mkdir /srv && chown 33:34 /srv
		ENV FROM_BASE=yes
		HEALTHCHECK CMD true`})
	return r
}

func (r *rig) sh(script string) string {
	r.Helper()
	out, err := exec.Command("sh", "-ec", "umask 022; cd $0; "+script, r.top).CombinedOutput()
	if err != nil {
		r.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

func (r *rig) try(name string, s Spec) (output string, _ error) {
	s.Context = r.top + "/context"
	input, err := json.Marshal(s)
	cmd := &exec.Cmd{Path: r.top + "/program", Args: []string{commandName, r.store.Dir, name}, Dir: "/", Stdin: strings.NewReader(string(input)),
		Env:         []string{"PATH=" + searchPath, "TMPDIR=" + r.top + "/tmp", "UNUM_SOCKET=" + r.top + "/socket"},
		SysProcAttr: &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: r.uid, Gid: r.uid}}}
	out, failed := cmd.CombinedOutput()
	return string(out), errors.Join(err, failed)
}

func (r *rig) build(name string, s Spec) (output string) {
	r.Helper()
	out, err := r.try(name, s)
	if err != nil {
		r.Fatalf("%v: %s", err, out)
	}
	return out
}

// has checks a file of the image app.
func (r *rig) has(file, want string) {
	r.Helper()
	if got, err := os.ReadFile(filepath.Join(r.store.Find("app"), file)); strings.Join(strings.Fields(string(got)), " ") != want {
		r.Errorf("%s has %q, %v; want %q", file, got, err, want)
	}
}

func TestBuild(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	r := newRig(t, 4711)
	r.sh("cd context; mkdir src; echo 1 | tee mounted src/f src/log other; echo src/log > .dockerignore")
	s := Spec{Args: map[string]string{"V": "1"}, Target: "app", Inline: `FROM base AS app
		RUN echo $FROM_BASE $(stat -c %u:%g /srv) $(cat /proc/self/uid_map) > /slow
		RUN --mount=target=/m,src=mounted cat /m > /mounted
		COPY src /src
		ARG V
		ENV V=$V
		FROM base
		RUN false`}
	r.build("app", s)
	first, _ := container.Subordinate(r.uid)
	r.has("slow", fmt.Sprint("yes 33:34 0 4711 1 1 ", first, " 65535"))
	r.has("src/f", "1")
	r.has("src/log", "")
	if r.sh("echo 2 | tee context/other context/src/log"); r.build("app", s) != "" {
		t.Error("files that the build does not read have started it")
	}
	s.Args["V"] = "2"
	r.sh("echo 2 > context/mounted")
	if out := r.build("app", s); strings.Count(out, "Using cache") != 1 {
		t.Errorf("want one cached step in\n%s", out)
	}
	r.has("mounted", "2")
	if out, _ := r.try("base:latest", Spec{Inline: "FROM base"}); !strings.Contains(out, "its own base") {
		t.Errorf("an image from itself: %s", out)
	}
	for _, v := range []string{"1", "2"} { // no RUN follows, so buildah alone would take the first image from its cache
		r.build("app", Spec{Args: map[string]string{"V": v}, Inline: "FROM base\nARG V\nENV V=$V"})
		if c, err := image.Config(r.store.Find("app")); err != nil || !strings.Contains(fmt.Sprint(c.Env), "V="+v) || c.Healthcheck == nil {
			t.Errorf("with V=%s: %+v, %v", v, c, err)
		}
	}
}

func TestABuildHasOnlyItsOwnersRights(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	r := newRig(t, 4711)
	r.sh(`mkdir -m 700 private context/theirs; echo CONFIDENTIAL | tee private/f context/theirs/f; chown -R 4712:4712 private context/theirs
		ln -s $PWD/private/f context/absolute; ln -s ../private context/relative`)
	for _, step := range []string{"COPY absolute /f", "COPY relative/f /f", "COPY ../private/f /f", "COPY theirs/f /f", "RUN cat " + r.top + "/private/f",
		"RUN --mount=src=relative,target=/m cat /m/f", "RUN --mount=src=../private,target=/m cat /m/f"} {
		if strings.Contains(step, "--mount") { // or else the copy of the context fails
			r.sh("echo theirs > context/.dockerignore")
		}
		if out, err := r.try("app", Spec{Inline: "FROM base\n" + step}); err == nil || strings.Contains(out, "CONFIDENTIAL") || !strings.Contains(out, "STEP") {
			t.Errorf("%s: %v: %s", step, err, out)
		}
	}
	r.sh("rm context/.dockerignore")
	if out, err := r.try("app", Spec{Inline: "FROM base\nRUN --mount=target=/m cat /m/theirs/f"}); err == nil || !strings.Contains(out, "permission denied") {
		t.Errorf("with a mount of another user's directory: %v: %s", err, out)
	}
	if out, _ := r.try("app", Spec{Dockerfile: r.top + "/context/absolute"}); !strings.Contains(out, "permission denied") || r.store.Find("app") != "" {
		t.Errorf("with another user's Dockerfile: %s", out)
	}
}

func TestABuildThatFailsOrFillsTheDisk(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	r := newRig(t, 0)
	r.sh("mount -t tmpfs -o size=128m none tmp")
	t.Cleanup(func() { r.sh("umount tmp") })
	r.build("app", Spec{Inline: "FROM base\nRUN stat -c %u /srv > /f; ! mknod /disk b 8 0"})
	before := r.sh("ls -A store")
	for step, want := range map[string]string{
		"RUN echo broken; exit 3":                                          "exit status 3",
		"RUN dd if=/dev/zero of=/f bs=1M":                                  "the build is stopped",
		"RUN dd if=/dev/zero of=/f bs=1M count=110 && exec sleep infinity": "the build is stopped",
	} {
		if out, err := r.try("app", Spec{Inline: "FROM base\n" + step}); err == nil || !strings.Contains(out, want) {
			t.Errorf("%s: %v: %s", step, err, out)
		}
		if after := r.sh("ls -A store; [ $(du -sm tmp | cut -f1) -lt 20 ]"); after != before {
			t.Errorf("%s: the store has changed from\n%s to\n%s", step, before, after)
		}
	}
	r.has("f", "33")
	r.build("app", Spec{Inline: "FROM base\nRUN echo again > /f"})
	r.has("f", "again")
}

func TestBindMountsOfTheContext(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	r := newRig(t, 4711)
	r.sh(`cd context; mkdir data; echo 1 | tee .env f data/db data/kept; chmod 750 f; ln -s f link
		printf '%s\n' '.*' busybox data '!data/kept' > .dockerignore; chown -R 4711:4711 .`)
	r.build("app", Spec{Inline: "FROM base\nCOPY f /\nRUN --mount=target=/m cd /m; (find . | sort; stat -c %a f; cat link) > /seen"})
	r.has("seen", ". ./data ./data/kept ./f ./link 750 1")

	if out, err := r.try("app", Spec{Inline: "FROM base\nRUN --mount=target=/m rm /m/f"}); err == nil || !strings.Contains(out, "Read-only") {
		t.Errorf("a write to an ordinary mount: %v: %s", err, out)
	}
	const remove = "RUN --mount=type=bind,target=/m,rw rm /m/f"
	if out, err := r.try("app", Spec{Inline: "FROM base\n" + remove}); err == nil || !strings.Contains(out, "remove rw") {
		t.Errorf("a writable mount: %v: %s", err, out)
	}
	r.build("trigger", Spec{Inline: "FROM base\nONBUILD " + remove})
	if out, err := r.try("app", Spec{Inline: "FROM trigger"}); err == nil || !strings.Contains(out, "remove rw") {
		t.Errorf("a base image's writable mount: %s", out)
	}
	r.sh("test -e context/f")
}

// The expected values follow dispatchArg and init in BuildKit's dockerfile2llb.
func TestArgumentsAsInBuildKit(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	r := newRig(t, 4711)
	s := Spec{Args: map[string]string{}, Inline: `ARG A=$TARGETARCH FROM_BASE=global
		FROM base AS parent
		ENV TOP=/srv KEPT="a b=c"
		ARG A GIVEN=default DIR=$TOP/app SUB="$DIR/a b" KEPT=parent
		ENV TOP=/later
		FROM parent AS middle
		FROM middle
		WORKDIR $DIR/
		ARG TOP
		RUN echo $A $GIVEN $PWD $SUB $KEPT $TOP > /inherited
		ARG FROM_BASE KEPT=$KEPT+ TOP=1 TOP=2
		ENV TOP=$TOP
		RUN ["sh", "-c", "echo $FROM_BASE $KEPT $TOP > /overridden"]`}
	for _, given := range []string{"", "given"} { // the second build finds the first one's layers
		if given != "" {
			s.Args = map[string]string{"GIVEN": given, "FROM_BASE": given}
		}
		r.build("app", s)
		r.has("inherited", runtime.GOARCH+" "+cmp.Or(given, "default")+" /srv/app /srv/app/a b a b=c /later")
		r.has("overridden", cmp.Or(given, "global")+" a b=c+ 2")
		c, err := image.Config(r.store.Find("app"))
		env := slices.DeleteFunc(slices.Sorted(slices.Values(c.Env)), func(pair string) bool { return strings.HasPrefix(pair, "PATH=") })
		if err != nil || !slices.Equal(env, []string{"FROM_BASE=yes", "KEPT=a b=c", "TOP=2"}) {
			t.Errorf("the image's environment is %q: %v", env, err)
		}
	}
}

func TestExceptionsBelowIgnoredDirectories(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	r := newRig(t, 4711)
	r.sh("cd context; mkdir -p src/pkg docs; touch src/a.py src/pkg/b.py src/pkg/log docs/README.md docs/other")
	for ignore, want := range map[string]string{
		"* !src/**/*.py":                    "./src/a.py ./src/pkg/b.py",
		"* !src/*/log":                      "./src/pkg/log",
		".* busybox src docs !**/README.md": "./docs/README.md",
	} {
		r.sh("set -f; printf '%s\\n' " + ignore + " > context/.dockerignore")
		r.build("app", Spec{Inline: "FROM base\nCOPY . /c\nRUN cd /c; find . -type f | sort > /seen"})
		r.has("seen", want)
	}
}

func TestWhatBuildahAloneWouldRefuse(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	r := newRig(t, 4711)
	r.sh(`cd context; echo 1 | tee f secret; echo secret > .dockerignore; cat > dockerfile <<END
		FROM base
		HEALTHCHECK --interval=7s --start-interval=2s CMD true
		WORKDIR /app
		COPY .npmrc* ./
		COPY [f] secret* lock* ./
		RUN --mount=type=bind,source=f,target=m cat /app/m > /mounted; ls -A > /seen; ulimit -n > /files
END`)
	s := Spec{Dockerfile: r.top + "/context/Dockerfile"}
	r.build("app", s)
	r.has("mounted", "1")
	r.has("seen", "f m")
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		t.Fatal(err)
	}
	r.has("files", fmt.Sprint(min(files.Max, maxOpenFiles)))
	if c, err := image.Config(r.store.Find("app")); err != nil || c.Healthcheck == nil || c.Healthcheck.Interval != 7*time.Second {
		t.Errorf("the health check is %+v: %v", c.Healthcheck, err)
	}
	r.sh("echo 2 > context/.npmrc")
	r.build("app", s)
	r.has("app/.npmrc", "2")

	r.build("trigger", Spec{Inline: "FROM base\nONBUILD VOLUME /srv"})
	for _, text := range []string{"FROM trigger\nRUN echo 1 > /srv/f", "FROM base\nRUN <<EOF\necho 1 > /srv/f\nEOF"} {
		if out, err := r.try("app", Spec{Inline: text}); err == nil { // a newer buildah
			r.has("srv/f", "1")
		} else if !strings.Contains(out, "of the Dockerfile: buildah 1.") {
			t.Errorf("%q: %s", text, out)
		}
	}
}

func TestRunWritesBelowVolumes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	r := newRig(t, 4711)
	r.build("blog", Spec{Inline: "FROM base\nVOLUME /srv"})
	r.build("app", Spec{Inline: `FROM base AS tools
		VOLUME /unrelated
		FROM blog AS parent
		ARG DIR=/data
		VOLUME ["$DIR", "/a b"]
		FROM parent
		COPY --from=tools /bin/busybox /
		VOLUME /own
		RUN mkdir -p /data /own; echo 1 | tee /srv/f /data/f /own/f`})
	for _, file := range []string{"srv/f", "data/f", "own/f"} {
		r.has(file, "1")
	}
	if c, err := image.Config(r.store.Find("app")); err != nil || strings.Join(c.Volumes, ",") != "/a b,/data,/own,/srv" || len(c.Labels) > 0 {
		t.Errorf("the volumes are %q, and the labels %q: %v", c.Volumes, c.Labels, err)
	}
}
