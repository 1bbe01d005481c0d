/* Prints the first address that the C library finds for a name. */
#include <netdb.h>
#include <stdio.h>

int main(int argc, char **argv) {
	struct addrinfo *a;
	char text[64];
	return argc != 2 || getaddrinfo(argv[1], 0, 0, &a) ||
		getnameinfo(a->ai_addr, a->ai_addrlen, text, sizeof text, 0, 0, NI_NUMERICHOST) || puts(text) < 0;
}
