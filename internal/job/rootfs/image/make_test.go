package image

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
)

// An entry is one of a tar that a test makes.
type entry struct {
	tar.Header
	body string
}

var then = time.Unix(1_600_000_000, 0)

func file(name, body string) entry {
	return entry{tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: 0o644, Size: int64(len(body)), ModTime: then}, body}
}

func special(kind byte, name, target string) entry {
	return entry{Header: tar.Header{Typeflag: kind, Name: name, Linkname: target, Mode: 0o755, ModTime: then}}
}

func dir(name string) entry              { return special(tar.TypeDir, name, "") }
func symlink(name, target string) entry  { return special(tar.TypeSymlink, name, target) }
func hardlink(name, target string) entry { return special(tar.TypeLink, name, target) }

func (e entry) mode(m int64) entry { e.Mode = m; return e }
func (e entry) owner(id int) entry { e.Uid, e.Gid = id, id+1; return e }

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func tarOf(entries ...entry) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, e := range entries {
		check(w.WriteHeader(&e.Header))
		must(w.Write([]byte(e.body)))
	}
	check(w.Close())
	return b.Bytes()
}

func gzipped(data []byte) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	must(w.Write(data))
	check(w.Close())
	return b.Bytes()
}

func zstded(data []byte) []byte { return must(zstd.NewWriter(nil)).EncodeAll(data, nil) }

func digestOf(data []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(data)) }

type object = map[string]any

func text(v any) string { return string(must(json.Marshal(v))) }

// A layout is the files of an OCI image layout that is being made.
type layout map[string]string

func blobName(data []byte) string { return "blobs/" + strings.Replace(digestOf(data), ":", "/", 1) }

func (l layout) blob(kind string, data []byte) object {
	l[blobName(data)] = string(data)
	return object{"mediaType": "application/vnd.oci.image." + kind, "digest": digestOf(data), "size": len(data)}
}

func (l layout) image(arch string, layers ...[]byte) object {
	return l.imageWith(nil, arch, layers...)
}

func (l layout) imageWith(env []string, arch string, layers ...[]byte) object {
	var list []object
	var ids []string
	for _, data := range layers {
		list = append(list, l.blob("layer.v1.tar", data))
		if s, err := decompressed(context.Background(), io.NewSectionReader(bytes.NewReader(data), 0, int64(len(data)))); err == nil {
			data, _ = io.ReadAll(s) // some tests give damaged layers
			s.close()
		}
		ids = append(ids, digestOf(data))
	}
	conf := l.blob("config.v1+json", []byte(text(object{"os": "linux", "architecture": arch,
		"config": object{"Env": env}, "rootfs": object{"type": "layers", "diff_ids": ids}})))
	return l.blob("manifest.v1+json", []byte(text(object{"schemaVersion": 2, "config": conf, "layers": list})))
}

func (l layout) index(list ...object) object {
	return l.blob("index.v1+json", []byte(text(object{"schemaVersion": 2, "manifests": list})))
}

func on(d object, os, arch, variant string) object {
	d["platform"] = object{"os": os, "architecture": arch, "variant": variant}
	return d
}

func (l layout) tar(list ...object) []byte {
	l["oci-layout"] = `{"imageLayoutVersion":"1.0.0"}`
	l["index.json"] = text(object{"schemaVersion": 2, "manifests": list})
	entries := []entry{dir("./")}
	for _, name := range slices.Sorted(maps.Keys(l)) {
		entries = append(entries, file("./"+name, l[name]))
	}
	return tarOf(entries...)
}

func oci(layers ...[]byte) []byte {
	l := layout{}
	return l.tar(l.image(runtime.GOARCH, layers...))
}

// dockerSave writes the form of docker before 25, in which a layer that comes again is a link.
func dockerSave(arch string, layers ...[]byte) []byte {
	var entries []entry
	var names, ids []string
	for i, data := range layers {
		name := fmt.Sprintf("%064d/layer.tar", i)
		if first := slices.Index(ids, digestOf(data)); first >= 0 {
			entries = append(entries, symlink(name, "../"+names[first]))
		} else {
			entries = append(entries, file(name, string(data)))
		}
		names, ids = append(names, name), append(ids, digestOf(data))
	}
	conf := text(object{"os": "linux", "architecture": arch, "rootfs": object{"type": "layers", "diff_ids": ids}})
	name := digestOf([]byte(conf))[7:] + ".json"
	return tarOf(append(entries, file(name, conf), file("manifest.json", text([]object{{"Config": name, "Layers": names}})))...)
}

// place writes an archive, and makes an empty store beside it.
func place(t testing.TB, data []byte) (archive, store string) {
	top := t.TempDir()
	archive, store = filepath.Join(top, "archive"), filepath.Join(top, "store")
	check(os.WriteFile(archive, data, 0o644))
	check(os.Mkdir(store, 0o755))
	t.Cleanup(func() { removeAll(store) })
	return archive, store
}

func names(dir string) (list []string) {
	for _, e := range must(os.ReadDir(dir)) {
		list = append(list, e.Name())
	}
	return list
}

// show lists a root: "dir/ file=content link->target".
func show(root string) string {
	var list []string
	check(filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		name := must(filepath.Rel(root, path))
		switch {
		case err != nil:
			return err
		case d.IsDir() && name == ".":
		case d.IsDir():
			list = append(list, name+"/")
		case d.Type() == fs.ModeSymlink:
			list = append(list, name+"->"+must(os.Readlink(path)))
		case d.Type().IsRegular():
			list = append(list, name+"="+string(must(os.ReadFile(path))))
		default:
			list = append(list, name+":"+d.Type().String()[:1])
		}
		return nil
	}))
	return strings.Join(list, " ")
}
