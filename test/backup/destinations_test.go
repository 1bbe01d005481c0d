package backup

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// The data policy tells two services apart that have a bucket of one name, and follows restored files.
func TestBackupsFollowTheDataPolicy(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := harness.UpForBackups(t, t.TempDir(), 1)
	endpoint, other := fmt.Sprintf("https://%v:7402", c.LabNodes()[0].Addr), fmt.Sprintf("https://%v:9", c.LabNodes()[0].Addr)
	c.OK(`mkdir -m 777 /unum/bucket; unum share add bucket /unum/bucket --s3; unum share certificate > ca.pem; unum key create nobody > s3.env; cp s3.env other.env
		echo AWS_ENDPOINT_URL=`+endpoint+` >> s3.env; echo AWS_ENDPOINT_URL=`+other+` >> other.env
		unum volume create v; echo x > /unum/v/f; unum endorse n1 place=de; unum volume set v --require place=de`, "")
	const trust, bucket = "export SSL_CERT_FILE=ca.pem; ", " s3://bucket/a --credentials s3.env "
	refuses(c, trust+"create"+bucket, "not endorsed for backup:"+endpoint+"/bucket/a")
	c.OK(trust+"unum endorse backup:s3://bucket/a place=de; create"+bucket+"--append-only; unum endorse backup:s3://bucket/a place=de tier=1; unum endorse", "only at "+endpoint)
	refuses(c, "create s3://bucket/a --credentials other.env", "not endorsed for backup:"+other+"/bucket/a")
	refuses(c, trust+"unum endorse backup:s3://bucket/a none; create"+bucket, "not endorsed")
	c.OK(trust+"unum endorse backup:"+endpoint+"/bucket/a place=de; create"+bucket+"; unum backup prune"+bucket+"--keep-last 1 2>&1; unum backup prune"+bucket+"--keep-last 1 --min-age 0",
		"incremental.*younger than --min-age: 1.*removed backup")

	restore := trust + "restore" + bucket + "--path /unum/v/f --to "
	refuses(c, restore+"/unum/f", "requires place=de")
	c.OK(restore+"/unum/v/g; "+restore+"outside; cat /unum/v/g outside; test ! -e /unum/f", "x\nx\n$")
}
