package servicestate

// Metadata is what the Docker Engine API tells about an application's containers, and nothing else reads.
type Metadata struct {
	Name    string            `cbor:"1,keyasint"` // container_name; "": Compose's default
	Labels  map[string]string `cbor:"2,keyasint,omitempty"`
	Exposed []string          `cbor:"3,keyasint,omitempty"` // PORT[-PORT][/PROTOCOL], not checked

	ImageLabels  map[string]string `cbor:"4,keyasint,omitempty"`
	ImageExposed []string          `cbor:"5,keyasint,omitempty"`
}
