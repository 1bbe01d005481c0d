package wire

// Elements returns the total length of all arrays in a message. One byte of an array can decode to hundreds, so this bounds
// the memory that an untrusted message takes. Unmarshal refuses a message for which the result is wrong.
func Elements(b []byte) (total uint64) {
	const byteString, textString, array = 2, 3, 4
	for len(b) > 0 {
		major, n := b[0]>>5, uint64(b[0]&31)
		if b = b[1:]; n >= 24 {
			size := min(1<<(n-24), len(b))
			n = 0
			for _, digit := range b[:size] {
				n = n<<8 | uint64(digit)
			}
			b = b[size:]
		}
		switch n = min(n, uint64(len(b))); major {
		case byteString, textString:
			b = b[n:]
		case array:
			total += n
		}
	}
	return total
}
