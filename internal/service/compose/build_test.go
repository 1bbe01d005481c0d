package compose

import "testing"

func TestBuildAndPullPolicy(t *testing.T) {
	for services, want := range map[string][]string{
		"{Web_1: {build: .}}": {`image: "myapp-web_1"`, "pull 3, ", "Context:/My App Dockerfile:/My App/Dockerfile "},
		"{a: {image: x, build: {context: ~/s, args: [SET, NO]}}}": {"pull 0, ", "Context:/home/ana/s ", "Args:map[SET:yes]"},
		"{a: {image: x, pull_policy: never}}":                     {"pull 2, ", "!Context"},
		"{a: {image: x, pull_policy: daily}}":                     {"pull 1, ", "pull_policy: every apply asks"},
		"{a: {build: 'https://example.org/a.git'}}":               {"error: ", "a.build.context: a context must be a directory"},
		"{a: {image: x, build: 'git@example.org:a'}}":             {"!error", "!Context", "so the image is pulled"},
		"{a: {image: x, build: ./a}, b: {image: x, build: ./b}}":  {"Context:/My App/a ", "!/My App/b", "b.build: has no effect: the service a builds"},
		"{a: {build: {ssh: [default], tags: [y]}}}":               {"error: ", "a.build.ssh: a build cannot have"},
		"{a: {build: {tags: [y], network: none}}}":                {"a.build.tags: has no effect", "NoNetwork:true"},
	} {
		in := files{"compose.yaml": "services: " + services}.input()
		in.Env["SET"] = "yes"
		a, err := Load(t.Context(), in)
		text := describe(a, err)
		for i := 0; err == nil && i < len(a.Remarks); i++ {
			text += a.Remarks[i] + "\n"
		}
		wantAll(t, text, want...)
	}
}
