package shares

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/members"
)

// methodReport makes a node catch up with the cluster state and say what it serves: nothing -> report.
const methodReport = "share.report"

// report says what one node serves.
type report struct {
	Shares  map[uint64]shareReport `cbor:"1,keyasint,omitempty"` // by ID
	Custom  bool                   `cbor:"2,keyasint,omitempty"` // it presents an administrator's certificate
	Closing bool                   `cbor:"3,keyasint,omitempty"` // it still has a port or an address that no share needs

	node ids.Node
	err  error // why the node did not answer
}

// shareReport says how one node serves one share.
type shareReport struct {
	Ports    [protocolCount]uint16 `cbor:"1,keyasint"`           // 0: it does not serve that protocol
	Problems []string              `cbor:"2,keyasint,omitempty"` // why it cannot
	Complete bool                  `cbor:"3,keyasint,omitempty"` // it serves all the share's protocols
}

func (s *Service) shareReport(e *entry) shareReport {
	r := shareReport{Complete: true}
	for i, p := range s.ports {
		if !p.usedBy(&e.Export) {
			continue
		}
		served, err := p.status(e.Address)
		if err == nil && p.tls {
			err = s.cfg.Certs.Check()
		}
		if err != nil {
			r.Problems = append(r.Problems, errs.Line(err))
		} else if served {
			r.Ports[i] = p.number
		}
		r.Complete = r.Complete && r.Ports[i] != 0
	}
	r.Problems = slices.Compact(r.Problems)
	return r
}

func (s *Service) serveReport(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
	t, err := s.freshTable(ctx)
	if err != nil {
		return nil, nil, err
	}
	r := report{Shares: map[uint64]shareReport{}, Custom: s.cfg.Certs.Custom()}
	for _, e := range t.entries {
		r.Shares[e.ID] = s.shareReport(e)
	}
	r.Closing = slices.ContainsFunc(s.ports, func(p *port) bool { return p.isOpen() && !s.wants(p) })
	for at := range s.competing.Range {
		r.Closing = r.Closing || t.exports[at.(netip.Addr)] == nil
	}
	return r, nil, nil
}

// reports asks all nodes that serve shares, except those known to be down. This node comes first.
func (s *Service) reports(ctx context.Context) []*report {
	ctx, cancel := context.WithTimeout(ctx, members.CallLimit)
	defer cancel()
	var all []*report
	var wg sync.WaitGroup
	for _, n := range s.cfg.Catalog.StorageNodes() {
		if !s.serves(n) || s.cfg.Tracker.Down(n) {
			continue
		}
		r := &report{node: n}
		all = append(all, r)
		wg.Go(func() { _, r.err = s.cfg.RPC.Call(ctx, n, methodReport, nil, nil, r) })
	}
	wg.Wait()
	return all
}

// addServers adds to out who serves the share according to the reports, and what prevents it.
func (s *Service) addServers(out *api.Share, e *entry, reports []*report) {
	problem := func(n ids.Node, text string) {
		out.Problems = append(out.Problems, api.Text(s.cfg.Catalog.Name(n)+": "+text))
	}
	for _, r := range reports {
		if r.err != nil {
			problem(r.node, "the node did not say whether it serves the share: "+errs.Line(r.err))
			continue
		}
		sr := r.Shares[e.ID]
		for _, text := range sr.Problems {
			problem(r.node, text)
		}
		if sr.Ports == [protocolCount]uint16{} {
			continue
		}
		host, _, _ := net.SplitHostPort(s.cfg.Catalog.Known()[r.node].Addr)
		if e.Address.IsValid() {
			host = e.Address.String()
		}
		out.Servers = append(out.Servers, &api.ShareServer{Node: uint64(r.node), Host: api.Text(host), CustomCertificate: r.Custom,
			NfsPort: uint32(sr.Ports[indexNFS]), S3Port: uint32(sr.Ports[indexS3]), WebdavPort: uint32(sr.Ports[indexWebDAV])})
	}
	if e.Address.IsValid() && len(out.Servers) == 0 {
		out.Problems = append(out.Problems, noHolder(e.Address))
	}
}

func noHolder(at netip.Addr) string {
	return fmt.Sprintf("no node holds the address %v", at)
}

// directoryGone describes a share whose directory no longer exists.
const directoryGone = "its directory was removed; remove the share, and add it again for a new directory"
