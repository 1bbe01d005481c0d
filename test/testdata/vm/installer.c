// A UEFI guest. Started from a CD, it copies its boot image to the first disk and reboots. Started from a disk, it
// increments and prints a non-volatile variable, once at boot and once for each "+" that is typed.
typedef unsigned long word;
typedef unsigned short wide;
typedef word __attribute__((ms_abi)) (*function)(word, word, word, word, word);
#define call(table, i, a, b, c, d, e) ((function *)(table))[i]((word)(a), (word)(b), (word)(c), (word)(d), (word)(e))

// Indexes of 64-bit words in the tables of the UEFI specification.
enum { ConIn = 6, ConOut = 8, Runtime = 11, Boot = 12 };
enum { WaitForEvent = 12, HandleProtocol = 19, SetWatchdogTimer = 32, LocateHandleBuffer = 39 };
enum { GetVariable = 9, SetVariable = 11, ResetSystem = 13 };
enum { Media = 1, ReadBlocks = 3, WriteBlocks = 4, FlushBlocks = 5 };
enum { OutputString = 1, ReadKeyStroke = 1, WaitForKey = 2, DeviceHandle = 3 };

struct media {
	unsigned id;
	char removable, present, partition, readOnly;
};
#define media(device) ((struct media *)(device)[Media])

static word loadedImage[] = {0x11d295625b1b31a1, 0x3b7269c9a0003f8e}, blockIO[] = {0x11d26459964e5b21, 0x3b7269c9a000398e}, vendor[] = {1, 1};
static char copy[64 << 10] __attribute__((aligned(4096))); // the used part of the boot image

static void install(word **system, word *cd) {
	word n, *handles, *disk;
	call(cd, ReadBlocks, cd, media(cd)->id, 0, sizeof copy, copy);
	call(system[Boot], LocateHandleBuffer, 2, blockIO, 0, &n, &handles);
	for (word i = 0; i < n; i++) {
		call(system[Boot], HandleProtocol, handles[i], blockIO, &disk, 0, 0);
		if (media(disk)->removable || media(disk)->partition)
			continue;
		call(disk, WriteBlocks, disk, media(disk)->id, 0, sizeof copy, copy);
		call(disk, FlushBlocks, disk, 0, 0, 0, 0);
		call(system[ConOut], OutputString, system[ConOut], u"installed\r\n", 0, 0, 0);
		call(system[Runtime], ResetSystem, 0, 0, 0, 0, 0);
	}
}

__attribute__((ms_abi)) void start(word handle, word **system) {
	word *image, *device;
	call(system[Boot], SetWatchdogTimer, 0, 0, 0, 0, 0);
	call(system[Boot], HandleProtocol, handle, loadedImage, &image, 0, 0);
	call(system[Boot], HandleProtocol, image[DeviceHandle], blockIO, &device, 0, 0);
	if (media(device)->removable)
		install(system, device);
	for (;;) {
		wide line[] = u"count 0\r\n", key[2] = {0};
		word size = sizeof *line, index;
		call(system[Runtime], GetVariable, u"Count", vendor, 0, &size, line + 6);
		line[6]++;
		call(system[Runtime], SetVariable, u"Count", vendor, 7, size, line + 6);
		call(system[ConOut], OutputString, system[ConOut], line, 0, 0, 0);
		while (key[1] != '+') {
			call(system[Boot], WaitForEvent, 1, system[ConIn] + WaitForKey, &index, 0, 0);
			call(system[ConIn], ReadKeyStroke, system[ConIn], key, 0, 0, 0);
		}
	}
}
