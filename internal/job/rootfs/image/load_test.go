package image

import (
	"archive/tar"
	"bytes"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/unum-os/unum/internal/base/errs"
)

// savedImages writes the form of docker save, with one layer for each name.
func savedImages(layers map[string][]byte) []byte {
	var entries []entry
	var list []object
	for _, name := range slices.Sorted(maps.Keys(layers)) {
		conf := text(object{"os": "linux", "architecture": "amd64", "config": object{"Cmd": []string{name}, "OnBuild": []string{"RUN true"}},
			"rootfs": object{"type": "layers", "diff_ids": []string{digestOf(layers[name])}}})
		id := digestOf([]byte(conf))[7:]
		entries = append(entries, file(id+".json", conf), file(id+"/layer.tar", string(layers[name])))
		list = append(list, object{"Config": id + ".json", "Layers": []string{id + "/layer.tar"}, "RepoTags": []string{name}})
	}
	return tarOf(append(entries, file("manifest.json", text(list)))...)
}

// loadPiped loads an archive through a pipe.
func loadPiped(t testing.TB, store string, data []byte) ([]Named, error) {
	r, w, err := os.Pipe()
	check(err)
	defer r.Close()
	go func() { w.Write(data); w.Close() }()
	return Loader{store, "amd64", Loaded, func([][]string) error { return nil }}.Load(t.Context(), r)
}

func annotated(d object, key, name string) object {
	d = maps.Clone(d)
	d["annotations"] = object{key: name}
	return d
}

func TestLoadNamesEveryImage(t *testing.T) {
	one, two, l := tarOf(file("f", "1")), tarOf(file("f", "2")), layout{}
	first, second := l.image("amd64", gzipped(one)), l.index(on(l.image("arm64", one), "linux", "arm64", ""), l.image("amd64", two))
	layoutTar := l.tar(annotated(first, containerdName, "a:1"), annotated(first, v1.AnnotationRefName, "latest"), annotated(second, v1.AnnotationRefName, "b:2"))
	saved := savedImages(map[string][]byte{"a:1": one, "b:2": two})
	for form, data := range map[string][]byte{"docker": saved, "docker, gzip": gzipped(saved), "OCI": layoutTar, "OCI, zstd": zstded(layoutTar)} {
		_, store := place(t, nil)
		for range 2 {
			list, err := loadPiped(t, store, data)
			if err != nil || len(list) != 2 || len(list[0].Refs) != 1 {
				t.Fatalf("%s: %v, %v", form, list, err)
			}
		}
		for ref, want := range map[string]string{"a:1": "f=1", "b:2": "f=2"} {
			if dir := Find(store, ref, "amd64"); dir == "" || !strings.HasSuffix(show(dir), want) || Origin(dir) != Loaded {
				t.Errorf("%s: %s leads to %q", form, ref, dir)
			}
		}
	}
}

func TestLoadOfADamagedArchiveChangesNothing(t *testing.T) {
	good := tarOf(file("f", "content"))
	saved, l := savedImages(map[string][]byte{"a:1": good}), layout{}
	genuine := l.blob("config.v1+json", []byte(text(object{"rootfs": object{"diff_ids": []string{digestOf(good)}}})))
	forged := l.blob("manifest.v1+json", []byte(text(object{"config": genuine, "layers": []object{l.blob("layer.v1.tar", tarOf(file("f", "other")))}})))
	for want, data := range map[string][]byte{
		"ends too early":           saved[:len(saved)-1500],
		"part of it is missing":    gzipped(saved)[:200],
		"layer.tar\" has a wrong":  bytes.Replace(saved, []byte("content"), []byte("CONTENT"), 1),
		".json\" has a wrong":      bytes.Replace(saved, []byte("RUN true"), []byte("RUN echo"), 1),
		"manifest.json is damaged": bytes.Replace(saved, []byte(`[{"Config"`), []byte(`[["Config"`), 1),
		"content\" has a wrong":    l.tar(forged),
		"climbs out of the root":   savedImages(map[string][]byte{"a:1": good, "b:2": tarOf(file("../f", ""))}),
		"holds no image":           good,
		"not a tar archive":        []byte(strings.Repeat("text\n", 500)),
		"is empty":                 nil,
		`is for "linux/arm64"`:     dockerSave("arm64", good),
	} {
		_, store := place(t, nil)
		t.Setenv("TMPDIR", t.TempDir())
		old := must(loadPiped(t, store, savedImages(map[string][]byte{"a:1": tarOf(file("old", ""))})))[0].Dir
		before := names(store)
		if _, err := loadPiped(t, store, data); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("want %q, got %v", want, err)
		}
		if !slices.Equal(names(store), before) || Find(store, "a:1", "amd64") != old || len(names(TempDir())) > 0 {
			t.Errorf("%s: left %v and %v", want, names(store), names(TempDir()))
		}
	}
}

func FuzzLoad(f *testing.F) {
	f.Add(savedImages(map[string][]byte{"a:1": tarOf(file("f", "1"))}))
	f.Add(oci(tarOf(file("f", "1"))))
	f.Fuzz(func(t *testing.T, data []byte) {
		_, store := place(t, nil)
		if _, err := loadPiped(t, store, data); errs.Has(err, errs.Corrupt) && len(names(store)) > 0 {
			t.Errorf("%v left %v", err, names(store))
		}
	})
}

func TestExportRestoresAttributes(t *testing.T) {
	_, store := place(t, nil)
	layer := tarOf(dir("srv").owner(33), file("su", "x").mode(0o4755), hardlink("sudo", "su"), symlink("to", "su"))
	stored, to := must(loadPiped(t, store, savedImages(map[string][]byte{"a:1": layer})))[0].Dir, t.TempDir()
	check(Export(t.Context(), stored, to))
	var m manifest
	check(decodeBytes(must(os.ReadFile(to+"/manifest.json")), "", &m))
	if conf := must(os.ReadFile(filepath.Join(to, m.Config.Digest.Encoded()))); !bytes.Contains(conf, []byte(`"OnBuild":["RUN true"]`)) {
		t.Errorf("the configuration is %s", conf)
	}
	got := map[string]*tar.Header{}
	for r := tar.NewReader(bytes.NewReader(must(os.ReadFile(filepath.Join(to, m.Layers[0].Digest.Encoded()))))); ; {
		h, err := r.Next()
		if err == io.EOF {
			break
		}
		got[must(h, err).Name] = h
	}
	if got["srv/"].Uid != 33 || got["srv/"].Gid != 34 || got["su"].Mode != 0o4755 || got["su"].Uid != 0 || got["sudo"].Linkname != "su" || got["to"].Typeflag != tar.TypeSymlink {
		t.Errorf("the layer has %s", text(got))
	}
}

func TestTheRecordOfABuildEndsWithItsImage(t *testing.T) {
	_, store := place(t, nil)
	dir := must(loadPiped(t, store, savedImages(map[string][]byte{"a:1": tarOf(file("f", ""))})))[0].Dir
	check(RecordBuild(t.Context(), dir, "inputs"))
	check(Sweep(store))
	if FindBuild(store, "inputs") != dir || FindBuild(store, "others") != "" {
		t.Errorf("the store has %v", names(store))
	}
	check(must(List(store))[0].Remove(func() error { return nil }))
	if check(Sweep(store)); len(names(store)) > 0 {
		t.Errorf("the store still has %v", names(store))
	}
}
