package gateways

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// treeWithLinks defines plant, which makes a tree as a program would, and kept, which lists its links and the contents of its files.
const treeWithLinks = `plant() { rm -rf $1 out; mkdir -p $1/run $1/links $1/a $1/b/x out; (cd $1; echo 42 > run/result; echo 1 > a/x; echo 2 > b/x/f
		ln -s run latest; ln -s run/result result; ln -s /etc/hosts links/absolute; find -exec touch -hd @1600000000 {} +; chown -hR nobody .); }
	kept() { find $1 out -type l -printf '%P -> %l\n' -o -type f -exec cat {} + | sort -u; }
	`

// TestClientsDestroyNothing runs whole commands on a tree with links. A share must keep all that a local directory keeps.
func TestClientsDestroyNothing(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	for _, program := range []string{"rclone", "s3cmd", "/usr/bin/aws", "mount.davfs"} {
		testenv.Program(t, program)
	}
	t.Parallel()
	c := upWithS3(t)
	c.Must("n1", "unum share set data --webdav")
	rclone := rcloneVia + treeWithLinks + `export RCLONE_WEBDAV_URL=https://${n1%:*}:7403/data RCLONE_WEBDAV_VENDOR=owncloud RCLONE_LOW_LEVEL_RETRIES=1
		export RCLONE_WEBDAV_USER=$AWS_ACCESS_KEY_ID RCLONE_WEBDAV_PASS=$(echo $AWS_SECRET_ACCESS_KEY | rclone obscure -)
		plant mine; mkdir -p none
		`
	for _, command := range []string{
		"sync mine $T",
		"sync none $T",
		"move --delete-empty-src-dirs $T out",
		"rmdirs $T",
		"move $T/a $T/b",
		"moveto $T/run/result $T/result",
		"sync $T/latest out",
	} {
		c.client(rclone+fmt.Sprintf(`try() { plant $1; cp -p $1/run/result out/result; T=$2; via $n1 %s 2>> log || :; kept $1; }
			try local local > local.kept
			for remote in :webdav:t :s3:data/t; do try /unum/data/t $remote | comm -13 - local.kept | sed "s,^,$remote has lost ,"; done`, command), "")
	}
	c.client(rclone+`for T in :webdav:t :s3:data/t; do plant /unum/data/t; via $n1 sync mine $T
			via $n1 moveto $T/run/result $T/result 2>> log || via $n1 move $T/run $T/latest 2>> log || cat /unum/data/t/run/result
			cp mine/run/result out; via $n1 sync $T/latest out 2>> log || cat out/result
		done`, "42\n42\n42\n42\n")

	others := treeWithLinks + `plant /unum/data/t; kept /unum/data/t > before; echo 42 > out/result
		aws() { /usr/bin/aws --endpoint-url https://$n1 --ca-bundle ca.pem s3 "$@"; }
		s3cmd() { command s3cmd --host $n1 --host-bucket $n1 --ca-certs ca.pem "$@"; }
		`
	for command, says := range map[string]string{
		"s3cmd mv s3://data/t/a/x s3://data/t/a/":                                      "same object",
		"s3cmd mv --add-header x-amz-meta-a:1 s3://data/t/a/x s3://data/t/a/":          "this move would delete it",
		"aws mv --recursive s3://data/t/a s3://data/t/a/":                              "same object",
		"aws mv --recursive --metadata-directive REPLACE s3://data/t/a s3://data/t/a/": "this move would delete it",
		"aws sync --delete s3://data/t/latest out":                                     "symbolic link",
		"s3cmd sync --delete-removed --force s3://data/t/latest/ out/":                 "symbolic link",
	} {
		c.client(others+fmt.Sprintf(`%s > said 2>&1 && echo succeeded; grep -q '%s' said || cat said; kept /unum/data/t | diff before -; cat out/result`, command, says), "42\n")
	}

	c.isolated(treeWithLinks+`plant /unum/data/t; kept /unum/data/t > before
		mount -t tmpfs cache /var/cache/davfs2; cp ca.pem /run; echo trust_ca_cert /run/ca.pem > davfs2.conf
		printf '%s\n' $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY | mount -t davfs -o conf=$PWD/davfs2.conf https://n1:7403/data mnt >&2
		mv -T mnt/t/a mnt/t/b || echo refused; rmdir mnt/t/links || echo refused; umount mnt >&2; kept /unum/data/t | diff before -`, "refused\nrefused\n")
}
