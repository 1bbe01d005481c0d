// Package gateways tests NFS, S3, WebDAV and floating addresses on real clusters.
package gateways

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
