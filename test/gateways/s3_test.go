package gateways

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// currentAWS is where scripts/deps installs an AWS CLI that is new enough to send trailing checksums.
const currentAWS = "/opt/unum-awscli/bin/aws"

// s3Lab is a cluster that shares /unum/data as the bucket "data". Its clients run on n1.
type s3Lab struct {
	*harness.Cluster
	home   string // the clients' working directory
	n1, n2 string // the nodes' S3 addresses
}

func upWithS3(t *testing.T) s3Lab {
	harness.NeedRoot(t)
	c := s3Lab{home: t.TempDir(), Cluster: harness.Up(t, 3)}
	address := func(node string) string {
		return strings.TrimSpace(c.Must(node, `ip -4 -o addr show eth0 | awk '{ sub("/.*", "", $4); print $4 }'`)) + ":7402"
	}
	c.n1, c.n2 = address("n1"), address("n2")
	c.Must("n1", `set -e; mkdir -m 777 /unum/data; cd `+c.home+`
		unum share add data /unum/data --s3; unum key create nobody > key.sh; unum share certificate > ca.pem
		mkdir -p tree/d/e; : > tree/empty; echo text > tree/d.txt; echo odd > 'tree/d/e/<ü> &+%41?#'; head -c 17000000 /dev/urandom > tree/d/large`)
	return c
}

// client runs a script with the key and with no other source of credentials or settings, and checks its output.
func (c s3Lab) client(script, want string) {
	c.T.Helper()
	out, code := c.Sh("n1", fmt.Sprintf(`set -e; cd %s
		unset $(env | grep -ioE '^(aws_[a-z0-9_]*|rclone_[a-z0-9_]*|[a-z]*_proxy)'); . ./key.sh
		export HOME=$PWD LC_ALL=C.UTF-8 AWS_EC2_METADATA_DISABLED=true AWS_DEFAULT_REGION=us-east-1
		n1=%s n2=%s
		%s`, c.home, c.n1, c.n2, script))
	if code != 0 || out != want {
		c.T.Errorf("%s\ncode %d, output %q; want %q", script, code, out, want)
	}
}

const rcloneVia = `export RCLONE_CONFIG=/dev/null RCLONE_S3_PROVIDER=Other RCLONE_S3_LIST_URL_ENCODE=true
	export RCLONE_S3_ACCESS_KEY_ID=$AWS_ACCESS_KEY_ID RCLONE_S3_SECRET_ACCESS_KEY=$AWS_SECRET_ACCESS_KEY
	via() { node=$1; shift; rclone -q --retries 1 --ca-cert ca.pem --s3-endpoint https://$node --s3-upload-cutoff 6M "$@"; }
	`

func TestS3WithRclone(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Gateways)
	testenv.Program(t, "rclone")
	t.Parallel()
	c := upWithS3(t)
	c.client(rcloneVia+`via $n1 sync tree :s3:data/t; diff -r tree /unum/data/t; stat -c %U /unum/data/t/d/large
		via $n2 sync :s3:data/t back; diff -r tree back; via $n2 md5sum :s3:data/t/d.txt`,
		"nobody\ne1cbb0c3879af8347246f12c559a86b5  d.txt\n")
	c.Must("n3", "echo TEXT > /unum/data/t/d.txt")
	c.client(rcloneVia+`via $n2 sync :s3:data/t back; cat back/d.txt
		via $n2 moveto :s3:data/t/d.txt :s3:data/t/moved; cat /unum/data/t/moved
		via $n1 purge :s3:data/t; ls -A /unum/data`, "TEXT\nTEXT\n")
}

// TestS3Clients makes round trips with other clients, and cuts the power after an acknowledged write.
func TestS3Clients(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	versions := []string{"/usr/bin/aws"}
	if testenv.Runs(testenv.Torture) {
		versions = append(versions, currentAWS)
	}
	for _, program := range append([]string{"s3cmd", "rclone", "restic", "curl"}, versions...) {
		testenv.Program(t, program)
	}
	t.Parallel()
	c := upWithS3(t)
	aws := func(program string) string {
		return `via() { node=$1; shift; ` + program + ` --endpoint-url https://$node --ca-bundle ca.pem "$@"; }
		`
	}
	for _, program := range versions {
		c.client(aws(program)+`via $n1 s3 sync --only-show-errors tree s3://data/t; diff -r tree /unum/data/t
			via $n2 s3 sync --only-show-errors s3://data/t s3://data/copy
			via $n1 s3 sync --only-show-errors --page-size 2 s3://data/copy back; diff -r tree back; rm -r back
			curl -fsS --cacert ca.pem "$(via $n2 s3 presign 's3://data/t/d/e/<ü> &+%41?#')"
			via $n1 s3 cp --sse AES256 tree/d.txt s3://data/secret 2>&1 | grep -o NotImplemented
			via $n2 s3 rm --only-show-errors --recursive s3://data; ls -A /unum/data`, "odd\nNotImplemented\n")
	}
	if slices.Contains(versions, currentAWS) {
		c.client(aws(currentAWS)+`for sum in CRC32 CRC32C CRC64NVME SHA1 SHA256; do
			via $n1 s3 cp --only-show-errors --recursive --checksum-algorithm $sum tree/d s3://data/d; diff -r tree/d /unum/data/d
			via $n2 s3 cp --only-show-errors --recursive --checksum-mode ENABLED s3://data/d back; diff -r tree/d back; rm -r back
		done
		via $n2 s3api put-object --bucket data --key d/large --if-none-match '*' 2>&1 | grep -o PreconditionFailed
		rm -r /unum/data/d`, "PreconditionFailed\n")
	}
	c.client(`via() { node=$1; shift; s3cmd -q --host $node --host-bucket $node --ca-certs ca.pem "$@" 2>&1; }
		via $n1 sync tree/ s3://data/t/; diff -r tree /unum/data/t; via $n2 cp s3://data/t/d.txt s3://data/copy; cat /unum/data/copy
		echo program > /unum/data/t/native; mkdir back; via $n2 sync s3://data/t/ back/; diff -r /unum/data/t back; rm -r back
		via $n1 del --recursive --force s3://data; ls -A /unum/data`, "text\n")
	c.Must("n1", "unum share set data --public")
	c.client(`via() { s3cmd -q --host $n1 --host-bucket $n1 --ca-certs ca.pem "$@" 2>&1; }
		via put --acl-public tree/d.txt s3://data/public; via put --acl-private tree/d.txt s3://data/put; via put --acl-private - s3://data/piped < tree/d.txt
		via cp --acl-private s3://data/public s3://data/copied; via cp s3://data/public s3://data/same
		cd /unum/data; stat -c %a public put piped copied same | xargs; rm public put piped copied same`, "644 640 640 640 644\n")
	c.client(`export RESTIC_PASSWORD=test; via() { node=$1; shift; restic -q --no-cache --cacert ca.pem -r s3:https://$node/data/r "$@" > /dev/null; }
		via $n1 init; via $n1 backup tree; via $n2 backup tree/d.txt; via $n2 restore latest --path $PWD/tree --target back; diff -r tree back/tree
		via $n1 forget --keep-last 1 --group-by '' --prune; via $n2 check --read-data`, "")

	sum := c.Must("n1", "md5sum < "+c.home+"/tree/d/large")
	c.client(rcloneVia+`via $n1 copy tree :s3:data/kept; via $n1 delete :s3:data/r/keys`, "")
	c.Lab("kill", "n1")
	if got := c.Must("n2", "cd /unum/data; md5sum < kept/d/large; cat kept/d.txt; test ! -e r/keys"); got != sum+"text\n" {
		t.Errorf("after the node lost power: %q, want %q and the text", got, sum)
	}
}
