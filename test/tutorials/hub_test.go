package tutorials

import (
	"bytes"
	"fmt"
	"log"
	"net/http"
	"os"
	"runtime"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func init() { harness.Workers["hub"] = serveHub }

// prepareHub leads Docker Hub's name to the machine itself, makes a trusted certificate for it, and packs the host's busybox as a layer.
const prepareHub = `set -e; umask 022; mkdir -p /run/hub/root/bin; cd /run/hub
	echo 127.0.0.1 index.docker.io >> /etc/hosts
	openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=hub -addext subjectAltName=DNS:index.docker.io -keyout key.pem -out cert.pem
	mkdir -p /etc/ssl/certs; cp cert.pem /etc/ssl/certs/hub.pem
	busybox=$(command -v busybox); cp $busybox root/bin; ln -s busybox root/bin/httpd
	for lib in $(ldd $busybox 2>/dev/null | grep -o '/[^ ]*'); do cp -L --parents $lib root; done
	tar -C root -cf layer.tar .`

// startHub stands in for Docker Hub on one machine, because a lab has no Internet. The only image is busybox.
func (m *machines) startHub(machine string) {
	testenv.Program(m.T, "busybox")
	testenv.Program(m.T, "openssl")
	node := m.node(machine)
	m.Must(node, prepareHub)
	m.Spawn(node, harness.AsWorker+"hub "+m.TestBinary())
	m.AwaitSuccess(node, "curl -fsS --noproxy '*' --cacert /run/hub/cert.pem https://index.docker.io/v2/")
}

func serveHub([]string) int {
	layer, err := os.ReadFile("/run/hub/layer.tar")
	if err != nil {
		log.Fatal(err)
	}
	const repository = "/v2/library/busybox/"
	// serve publishes a blob or a manifest under its digest, and returns its descriptor.
	serve := func(kind string, mediaType types.MediaType, content []byte, tags ...string) (descriptor string, digest v1.Hash) {
		digest, size, _ := v1.SHA256(bytes.NewReader(content)) // reading from memory cannot fail
		for _, name := range append(tags, digest.String()) {
			http.HandleFunc(repository+kind+"/"+name, func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", string(mediaType))
				w.Header().Set("Content-Length", fmt.Sprint(size))
				w.Header().Set("Docker-Content-Digest", digest.String())
				w.Write(content)
			})
		}
		return fmt.Sprintf(`{"mediaType": %q, "digest": %q, "size": %d}`, mediaType, digest, size), digest
	}
	layerDescriptor, layerDigest := serve("blobs", types.OCIUncompressedLayer, layer)
	configDescriptor, _ := serve("blobs", types.OCIConfigJSON, fmt.Appendf(nil,
		`{"os": "linux", "architecture": %q, "config": {"Env": ["PATH=/bin"], "Cmd": ["sh"]}, "rootfs": {"type": "layers", "diff_ids": [%q]}}`, runtime.GOARCH, layerDigest))
	serve("manifests", types.OCIManifestSchema1, fmt.Appendf(nil,
		`{"schemaVersion": 2, "mediaType": %q, "config": %s, "layers": [%s]}`, types.OCIManifestSchema1, configDescriptor, layerDescriptor), "latest")
	http.HandleFunc("/v2/{$}", func(http.ResponseWriter, *http.Request) {})
	log.Print(http.ListenAndServeTLS("127.0.0.1:443", "/run/hub/cert.pem", "/run/hub/key.pem", nil))
	return 1
}
