package images

import (
	"archive/tar"
	"bytes"
	"fmt"
	"os"
	"runtime"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

// site is an application of two built services, and one from the registry.
const site = `mkdir -p site/web; cd site; echo 1 > web/page; echo REG=$reg > .env
cat > web/Dockerfile <<'END'
ARG REG
FROM $REG/app:1
USER 0
COPY page /srv/
RUN chmod 644 /srv/page
USER web
STOPSIGNAL KILL
CMD ["sleep 999"]
END
cat > compose.yaml <<'END'
services:
  web:
    build: {context: web, args: [REG]}
  worker:
    depends_on: [web]
    build:
      dockerfile_inline: |
        FROM site-web
        RUN ${STEP:-:}
  cache: {image: "${REG}/moving:1", pull_policy: "${POLICY:-missing}"}
END`

// Scripts for the application site. Each lab keeps its layer cache in a directory of its own.
const (
	inSite   = "export TMPDIR=$(dirname $DOCKER_CONFIG); cd site; "
	versions = "unum service list --json | python3 -c 'import json, sys; print(*(s[\"version\"] for s in sorted(json.load(sys.stdin), key=lambda s: s[\"name\"])))'"
	page     = "$zora service exec site-web cat /srv/page"
)

func TestBuildLoadAndPull(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	testenv.Program(t, "runc")
	testenv.Program(t, "buildah")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Lab("add")
	c.RunParts([]harness.ImagePart{{Name: "apply", Run: applyBuilds}, {Name: "failed build", Run: failedBuild}, {Name: "pull", Run: applyPulls},
		{Name: "by hand", Run: buildAndLoad}, {Name: "node lost", Run: buildLosesItsNode}})
}

func pushMoving(c harness.ImageLab, version string) {
	c.Push("moving:1", v1.Config{Cmd: []string{"sleep", "999"}, Env: []string{"V=" + version}, StopSignal: "KILL"})
}

func applyBuilds(c harness.ImageLab) {
	pushMoving(c, "1")
	c.Says(site, "")
	c.Says(inSite+"$zora apply --dry-run 2>&1 | grep -c 'would be built'; $zora image list --json", "2\n[]\n")
	c.Fails(inSite+"$zora apply --no-build", 125, "you have no image site-web")
	c.Says(inSite+"$zora apply >&2; "+page+"; $zora service exec site-worker stat -c %u /srv/kept; "+versions, "1\n4833\n1 1 1\n")
	c.Says(inSite+"touch web/page web/unused; $zora apply 2>&1 | grep -c building; $zora apply --build 2>&1 | grep -c building; "+versions, "0\n2\n1 1 1\n")
	c.Says(inSite+"echo 2 > web/page; $zora apply >&2; "+page+"; "+versions, "2\n1 2 2\n")
}

// failedBuild: the first image is built, but neither its service nor its name changes.
func failedBuild(c harness.ImageLab) {
	c.Fails(inSite+"echo 3 > web/page; STEP='exit 7' $zora apply", 125, "no service has been changed")
	c.Says(inSite+page+"; $zora run --image site-web 'cat page'; "+versions+"; echo 2 > web/page", "2\n2\n1 2 2\n")
	const hide = "b=$(command -v buildah); mount --bind /dev/null $b; trap 'umount $b' EXIT; "
	c.Fails(inSite+hide+"STEP=id $zora apply", 125, "apt-get install buildah")
}

func applyPulls(c harness.ImageLab) {
	const cache = "; $zora service exec site-cache sh -c 'echo $V'"
	pushMoving(c, "2")
	c.Says(inSite+"$zora apply >&2"+cache+"; $zora apply --pull >&2"+cache, "1\n2\n")
	pushMoving(c, "3")
	c.Says(inSite+"POLICY=never $zora apply --pull >&2"+cache+"; POLICY=always $zora apply >&2"+cache, "2\n3\n")
	c.Says("j=$(unum ps | awk '/docker-registry/ {print $1}'); unum kill -KILL $j >&2; unum wait $j || :", "")
	c.Fails(inSite+"$zora apply --pull", 125, "no service has been changed")
	c.Says(inSite+"POLICY=always $zora apply 2>&1 | grep -c 'using the stored image\\|site is running'"+cache+"; "+versions, "2\n3\n3 2 2\n")
}

// buildAndLoad: other users give zora's names to images of their own.
func buildAndLoad(c harness.ImageLab) {
	var archive, layer bytes.Buffer
	w := tar.NewWriter(&layer)
	w.WriteHeader(&tar.Header{Name: "srv/page", Mode: 0o644, Size: 7})
	fmt.Fprintln(w, "loaded")
	w.Close()
	tag, err := name.NewTag("site-web")
	if err == nil {
		err = tarball.Write(tag, c.Reg.Image(runtime.GOARCH, v1.Config{}, c.Base, layer.Bytes()), &archive)
	}
	if err != nil || os.WriteFile(c.Home+"/saved.tar", archive.Bytes(), 0o644) != nil {
		c.T.Fatal("cannot write the archive: ", err)
	}
	other, saved := harness.AsUser(4712)+"unum ", c.Home+"/saved.tar"
	c.Fails("head -c 9000 "+saved+" | "+other+"image load", 125, "ends too early")
	c.Says("ls -A /unum/.roots/4712; gzip < "+saved+" | "+other+"image load | cut -d' ' -f3; "+other+"run --on n2 --image site-web cat /srv/page",
		"index.docker.io/library/site-web:latest\nloaded\n")
	c.Says(inSite+"unum image load -t base -i "+saved+" >&2; printf 'FROM base\\nARG A\\nRUN echo $A > /srv/page' > Dockerfile; A=root unum image build --build-arg A -t site-web >&2; "+
		"unum run --on n3 --image site-web cat /srv/page; unum image prune --build-cache >&2; ls -A $TMPDIR/unum-build-0", "root\n")
	c.Fails(inSite+"$zora image build -t MyApp", 125, `invalid name "MyApp"`)
	c.Says(inSite+"$zora apply >&2; $zora service update site-web >&2; "+page, "2\n")
}

func buildLosesItsNode(c harness.ImageLab) {
	before := c.Must("n1", c.Script(versions))
	c.Must("n3", c.Script(inSite+"PATH="+c.Home+"/bin:$PATH; echo 4 > web/page; STEP='echo running; sleep 999' setsid $zora apply > $TMPDIR/log 2>&1 < /dev/null &"))
	c.AwaitSuccess("n1", "grep -qx running "+c.Home+"/log && unum ps | grep -q 'n3.*build'")
	c.Lab("kill", "n3")
	for _, service := range []string{"site-web", "site-worker", "site-cache"} {
		c.AwaitService("n1", service, "running elsewhere", func(s view.ServiceJSON) bool {
			return s.State == "running" && len(s.Replicas) == 1 && s.Replicas[0].Node != "n3"
		})
	}
	if after := c.Must("n1", c.Script(versions)); after != before {
		c.T.Errorf("the versions have changed from %s to %s", before, after)
	}
	c.Says(inSite+page+"; $zora apply >&2; "+page, "2\n4\n")
}
