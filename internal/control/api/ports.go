package api

import (
	"fmt"
	"net"
)

// PortTexts returns ports in the form that --port takes. More than two consecutive ones become a range.
func PortTexts(ports []*ServicePort) (texts []string) {
	for len(ports) > 0 {
		p, n := ports[0], uint32(1)
		for _, o := range ports[1:] {
			if o.Public != p.Public+n || o.Target != p.Target+n || o.Udp != p.Udp || o.Address != p.Address {
				break
			}
			n++
		}
		text := fmt.Sprintf("%d-%d:%d-%d", p.Public, p.Public+n-1, p.Target, p.Target+n-1)
		if n <= 2 {
			text, n = fmt.Sprintf("%d:%d", p.Public, p.Target), 1
		}
		if p.Address != "" {
			text = net.JoinHostPort(p.Address, text)
		}
		if p.Udp {
			text += "/udp"
		}
		texts, ports = append(texts, text), ports[n:]
	}
	return texts
}
