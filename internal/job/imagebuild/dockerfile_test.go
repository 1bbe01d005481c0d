package imagebuild

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// rewritten shows a Dockerfile as buildah gets it, with base images in brackets, followed by the sources.
func rewritten(text, target string, args map[string]string) string {
	d, err := parseDockerfile(text, target, "amd64", args)
	if err != nil {
		return "error: " + err.Error()
	}
	s := setting{bases: map[string]base{}, inputs: "inputs"}
	_, n := d.rewrite(s)
	for _, image := range n.images {
		s.bases[image] = base{name: "[" + image + "]"}
	}
	out, n := d.rewrite(s)
	return fmt.Sprint(out, n.sources)
}

var dockerfiles = []struct{ text, target, want string }{
	{"\ufeff# syntax=x\r\nARG V=1 R=\"r.example\"\nARG I=$R/a:${V}\nfrom --platform=$BUILDPLATFORM \\\n # note\n ${I}-${GIVEN:-no}-$TARGETARCH", "",
		"ARG V=1\nARG R=\"r.example\"\nARG I=$R/a:${V}\nFROM --platform=$BUILDPLATFORM [r.example/a:2-no-amd64]\n[]"},
	{"FROM node AS Node\nFROM unused\nCOPY x /\nFROM scratch\nCOPY --link --from=node /a /b\nCOPY --from=tool:1 /a /b", "",
		"FROM [node] AS Node\nFROM scratch\nFROM scratch\nCOPY --from=Node /a /b\nCOPY --from=[tool:1] /a /b\n[]"},
	{"FROM a\nCOPY [\"a b\", \"/\"]\nFROM b AS two\nCOPY --from=0 / /\nADD https://example.org/x y z /\nFROM c", "two",
		"FROM [a]\nCOPY [\"a b\", \"/\"]\nFROM [b] AS two\nCOPY --from=0 / /\nADD https://example.org/x y z /\n[y z a b]"},
	{"FROM a\nRUN python3 <<'END'\nfrom os import path\nEND\nRUN echo $((1<<x))", "",
		"FROM [a]\nRUN python3 <<'END'\nfrom os import path\nEND\nRUN echo $((1<<x))\n[]"},
	{"FROM a\nARG V\nRUN --mount=type=cache,target=/c x\nRUN --mount=src=go.mod,dst=/m --mount=from=t:$V,dst=/t x", "",
		"FROM [a]\nKEY\nARG V\nRUN --mount=type=cache,target=/c x\nKEY\nRUN --mount=src=go.mod,dst=/m --mount=from=[t:2],dst=/t x\n[go.mod]"},
	{"# escape=`\nFROM `\n a\nENV A=\\\nENV B=1", "", "# escape=`\nFROM [a]\nENV A=\\\nENV B=1\n[]"},
	{"FROM a AS one\nARG T=tool V\nFROM one\nCOPY --from=$T:$V / /", "",
		"FROM [a] AS one\nKEY\nARG T=tool\nARG V\nFROM one\nARG T=tool V\nCOPY --from=[tool:2] / /\n[]"},
	{"FROM a AS one\nONBUILD COPY f /\nFROM one", "", "FROM [a] AS one\nONBUILD COPY f /\nFROM one\n[.]"},
	{"\xff\xfe" + strings.Join(strings.Split("FROM a\r\n", ""), "\x00") + "\x00", "", "FROM [a]\n[]"},
	{"RUN x", "", "error: the Dockerfile has no FROM"},
	{"FROM", "", `error: FROM "": want IMAGE [AS NAME]`},
	{"FROM a AS b", "c", `error: the Dockerfile has no stage "c"`},
}

func TestRewrite(t *testing.T) {
	for _, c := range dockerfiles {
		got := regexp.MustCompile(`ARG unum_cache_\w+=1`).ReplaceAllString(rewritten(c.text, c.target, map[string]string{"V": "2", "GIVEN": "undeclared"}), "KEY")
		if got != c.want {
			t.Errorf("%q:\n got %q\nwant %q", c.text, got, c.want)
		}
	}
}

func TestWhatBuildahLacks(t *testing.T) {
	for _, c := range []struct{ steps, debian12, debian13 string }{
		{"RUN <<EOF\ntrue\nEOF", "line 3 of the Dockerfile: buildah 1.28 does not support here-documents", ""},
		{"RUN echo \"a <<EOF\" ${V#v} ${V-x}", "", ""},
		{"ENV A=\"it's ${V#v}'\"", "${NAME#PATTERN}", ""},
		{`ENV A='${V#v}' B=\${V%v} C="\${V-x}" D=${V:-x}`, "", ""},
		{"WORKDIR ${V-x}", "${NAME-WORD}", "${NAME-WORD}"},
		{"COPY --chmod=a+rX f /", "--chmod", "--chmod"},
		{"COPY --chmod=755 f /\nCOPY --chmod=$M f /", "", ""},
		{"WORKDIR $D\nRUN --mount=type=cache,target=c x", "line 4", ""},
		{"ONBUILD VOLUME /v", "", ""},
		{"ONBUILD VOLUME /v\nFROM one", "ONBUILD VOLUME", ""},
		{"ENV V=1\nONBUILD ARG V=2\nFROM one", "ONBUILD ARG", "ONBUILD ARG"},
		{"ARG V=1\nONBUILD RUN echo $V\nFROM one", "its own stage", "its own stage"},
		{"ONBUILD ARG V=2\nONBUILD ENV V $V\nFROM one", "", ""},
		{"COPY --chmod=a+x f /\nFROM b", "", ""},
	} {
		d, err := parseDockerfile("# comment\nFROM a AS one\n"+c.steps, "", "amd64", nil)
		if err != nil {
			t.Fatal(err)
		}
		_, n := d.rewrite(setting{})
		for r, want := range map[release]string{28: c.debian12, 39: c.debian13} {
			if err := checkSupport(n.uses, r); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("%q with buildah 1.%d: %v, want %q", c.steps, r, err, want)
			}
		}
	}
}

func TestArgumentsCannotGrowWithoutBound(t *testing.T) {
	if got := rewritten("ARG A=x\n"+strings.Repeat("ARG A=$A$A\n", 100)+"FROM $A", "", nil); len(got) > 2*maxValue {
		t.Errorf("the result has %d bytes", len(got))
	}
}

func FuzzDockerfile(f *testing.F) {
	for _, c := range dockerfiles {
		f.Add(c.text, c.target)
	}
	f.Fuzz(func(t *testing.T, text, target string) {
		if a, b := rewritten(text, target, nil), rewritten(text, target, nil); a != b {
			t.Errorf("%q, and then %q", a, b)
		}
	})
}
