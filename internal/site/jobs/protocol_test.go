package jobs

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestFalseBinds(t *testing.T) {
	for text, valid := range map[string]bool{
		"v:/unum/v w:/unum/vv/w": true, "": false, "v:/etc": false, "v:/unum": false, "v:/unum/": false, "v:/unum/../etc": false,
		"../../../..:/unum/v": false, "v:/unum/v w:/unum/v/link": false, "w:/unum/v/w v:/unum/v": false,
	} {
		var c jobCopy
		for bind := range strings.FieldsSeq(text) {
			from, at, _ := strings.Cut(bind, ":")
			c.Visit.Binds = append(c.Visit.Binds, jobapi.Bind{From: from, At: at})
		}
		if err := c.checkBinds(); (err == nil) != valid {
			t.Errorf("%q: %v", text, err)
		}
	}
}
