package compose

import "testing"

func TestPortKeepsItsAddressFamily(t *testing.T) {
	load := func(ports string) string {
		return describe(Load(t.Context(), files{"compose.yaml": web + "    ports: " + ports}.input()))
	}
	wantAll(t, load(`["0.0.0.0:80:80", "[::]:80:80"]`), `address: "0.0.0.0"`, `address: "::"`)
	wantAll(t, load(`["80:80", "[::]:80:80"]`), "public: 80", "!address:")
	wantAll(t, load(`["[::]:80:80", "80:80"]`), "public: 80", "!address:")
	wantAll(t, load(`["0.0.0.0:80:80"]`+"\n  other: {image: x, ports: ['127.0.0.1:80:80']}"), "already given")
}
