package gateways

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// s3Clients is where scripts/deps installs test/testdata/s3clients.
const s3Clients = "/opt/unum-s3clients"

// isolated is client with an empty bucket, in namespaces that end its mounts and daemons. There, data.n1 resolves to n1.
func (c s3Lab) isolated(script, want string) {
	c.T.Helper()
	script = `set -e; rm -rf /unum/data/* back; mkdir -p mnt
		echo "${n1%:*} n1 data.n1" > hosts; mount --bind hosts /etc/hosts
		` + script
	if err := os.WriteFile(filepath.Join(c.home, "script"), []byte(script), 0o644); err != nil {
		c.T.Fatal(err)
	}
	c.client(`export n1 n2; unshare --pid --kill-child --mount-proc bash -x script 2> log || tail -20 log`, want)
}

// TestGatewayClients gives clients an address, a key and the certificate, and leaves their other settings alone.
func TestGatewayClients(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	for _, program := range []string{"s3fs", "mount.davfs", "node", "rsync", "rclone", s3Clients + "/transfer"} {
		testenv.Program(t, program)
	}
	t.Parallel()
	c := upWithS3(t)
	c.Must("n1", "unum share set data --webdav")
	for _, client := range []struct{ name, script, want string }{
		{"s3fs", `(umask 077; echo $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY > passwd)
			attach() { CURL_CA_BUNDLE=$PWD/ca.pem s3fs data mnt -o url=https://n1:7402,passwd_file=$PWD/passwd; }; attach
			echo old > mnt/f; echo new > dated; touch -d @1600000000 dated; cp -p dated mnt/f; cat /unum/data/f
			umount mnt; attach; stat -c %Y mnt/f # s3fs caches the old time
			mv dated mnt/moved; tar c tree | tar x -C mnt; rsync -a tree/ mnt/synced; mv mnt/synced mnt/renamed
			diff -r tree /unum/data/tree; diff -r tree /unum/data/renamed; diff -r tree mnt/renamed
			cat tree/d/large tree/d/large > twice; cp -p twice mnt/a; echo end | tee -a twice >> mnt/a; chmod 600 mnt/a; mv mnt/a mnt/b; cmp twice /unum/data/b
			ln -s f mnt/link; cat mnt/link; mkdir -m 777 /unum/data/native; echo program > /unum/data/native/f; cat mnt/native/f
			rm -r mnt/*; umount mnt; ls -A /unum/data`, "new\n1600000000\nnew\nprogram\n"},
		{"go", fmt.Sprintf(`cp tree/d/large /unum/data/native; SSL_CERT_FILE=ca.pem %s/transfer https://n1:7402 data tree back
			diff -r /unum/data back; rm back/native; diff -r tree back`, s3Clients), ""},
		{"minio", fmt.Sprintf(`NODE_EXTRA_CA_CERTS=ca.pem node %s/minio.cjs $n2 data; ls -A /unum/data`, s3Clients), ""},
		{"davfs2", `mount -t tmpfs cache /var/cache/davfs2; cp ca.pem /run; echo trust_ca_cert /run/ca.pem > davfs2.conf
			printf '%s\n' $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY | mount -t davfs -o conf=$PWD/davfs2.conf https://n1:7403/data mnt >&2
			mkdir many; for i in $(seq 300); do echo $i > many/$i; done
			cp -r many tree mnt; umount mnt >&2; diff -r many /unum/data/many; diff -r tree /unum/data/tree`, ""},
		{"rclone-webdav", `export RCLONE_CONFIG=/dev/null RCLONE_CA_CERT=ca.pem RCLONE_WEBDAV_URL=https://n1:7403/data RCLONE_WEBDAV_VENDOR=owncloud
			export RCLONE_WEBDAV_USER=$AWS_ACCESS_KEY_ID RCLONE_WEBDAV_PASS=$(echo $AWS_SECRET_ACCESS_KEY | rclone obscure -)
			mkdir edited; for n in 1 2; do echo $n > edited/f; touch -d @16000000${n}0 edited/f; rclone sync edited :webdav:; done
			cat /unum/data/f; stat -c %Y /unum/data/f`, "2\n1600000020\n"},
	} {
		t.Run(client.name, func(t *testing.T) {
			c := c
			c.Cluster = c.In(t)
			c.isolated(client.script, client.want)
		})
	}
}
