package compose

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/schema"
	"github.com/compose-spec/compose-go/v2/tree"
	"go.yaml.in/yaml/v4"
)

var update = flag.Bool("update", false, "rewrite the golden file")

func sample(t testing.TB) string {
	text, err := os.ReadFile("testdata/honoured.yaml")
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func translateSample(t testing.TB, text string) string {
	return describe(Load(t.Context(), files{"compose.yaml": text, "raw.env": "A=file\nB='$quoted'\n", ".env": "TOKEN=t0"}.input()))
}

func TestTranslation(t *testing.T) {
	const golden = "testdata/honoured.golden"
	got := translateSample(t, sample(t))
	if *update {
		os.WriteFile(golden, []byte(got), 0o644)
	}
	if want, err := os.ReadFile(golden); got != string(want) {
		t.Errorf("the translation is now (%v)\n%s", err, got)
	}
}

// schemaKeys returns the path of every key in the specification, with * for names that the user chooses.
func schemaKeys(t *testing.T) (paths []string) {
	type node struct {
		Ref                           string `json:"$ref"`
		Properties, PatternProperties map[string]node
		OneOf, AnyOf, AllOf           []node
		Items                         *node
		Defs                          map[string]node `json:"$defs"`
	}
	var root node
	if err := json.Unmarshal([]byte(schema.Schema), &root); err != nil {
		t.Fatal(err)
	}
	var walk func(path string, n node)
	walk = func(path string, n node) {
		if n.Ref != "" {
			target, ok := root.Defs[strings.TrimPrefix(n.Ref, "#/$defs/")]
			if !ok {
				t.Fatalf("cannot follow %s", n.Ref)
			}
			walk(path, target)
		}
		if n.Items != nil {
			walk(path, *n.Items)
		}
		for _, alternative := range slices.Concat(n.OneOf, n.AnyOf, n.AllOf) {
			walk(path, alternative)
		}
		for _, value := range n.PatternProperties {
			walk(join(path, "*"), value)
		}
		for name, value := range n.Properties {
			paths = append(paths, join(path, name))
			walk(join(path, name), value)
		}
	}
	walk("", root)
	slices.Sort(paths)
	return slices.Compact(paths)
}

// effectiveKeys returns the keys of the sample, and checks that the translation changes without any one of them.
func effectiveKeys(t *testing.T) (paths []tree.Path) {
	var root yaml.Node
	if err := yaml.Unmarshal([]byte(sample(t)), &root); err != nil {
		t.Fatal(err)
	}
	translate := func() string {
		text, err := yaml.Marshal(&root)
		if err != nil {
			t.Fatal(err)
		}
		return translateSample(t, string(text))
	}
	whole := translate()
	if strings.HasPrefix(whole, "error") {
		t.Fatal(whole)
	}
	var walk func(path string, n *yaml.Node)
	walk = func(path string, n *yaml.Node) {
		for i, all := 0, n.Content; i < len(all); i++ {
			below := path
			if n.Kind == yaml.MappingNode {
				below, n.Content = join(path, all[i].Value), slices.Concat(all[:i], all[i+2:])
				if all[i+1].Kind != yaml.MappingNode && translate() == whole { // a mapping counts by its keys
					t.Errorf("%s makes no difference", below)
				}
				paths, n.Content, i = append(paths, tree.Path(below)), all, i+1
			}
			walk(below, all[i])
		}
	}
	walk("", &root)
	return paths
}

// isNamed reports whether a file with only this key gets a finding with a reason, at the key's line or a parent's.
func isNamed(t *testing.T, path string) bool {
	var text string
	for depth, name := range strings.Split(strings.ReplaceAll(path, "*", "a"), ".") {
		text += fmt.Sprintf("\n%*s%s: ", depth, "", name)
	}
	text = text[1:] + "unusual"
	r, model := new(reader), map[string]any{}
	if r.index.add("f", text) != nil || yaml.Unmarshal([]byte(text), &model) != nil {
		t.Fatalf("cannot parse %q", text)
	}
	r.at().judge(fileKeys(), model)
	return slices.ContainsFunc(r.findings, func(f finding) bool {
		return f.place == place{"f", strings.Count(f.path, ".") + 1} && !strings.Contains(f.text, "unknown key")
	})
}

func TestNoKeyOfTheSchemaIsIgnored(t *testing.T) {
	// The parser consumes these, which TestFurtherFiles shows.
	parsed := []string{"version", "include", "include.path", "include.env_file", "include.project_directory", "services.*.extends.file",
		"networks.*.external.name", "volumes.*.external.name", "secrets.*.external.name", "configs.*.external.name"}
	all, effective := schemaKeys(t), effectiveKeys(t)
	if !slices.Contains(all, "services.*.volumes.bind.selinux") {
		t.Fatalf("the schema has only %q", all)
	}
	for _, path := range all {
		honoured := slices.ContainsFunc(effective, func(p tree.Path) bool { return p.Matches(tree.Path(path)) })
		if !honoured && !slices.Contains(parsed, path) && !isNamed(t, path) {
			t.Errorf("%s neither has an effect in the sample nor is named", path)
		}
	}
}
