# A guest of one sector, which needs 64 MiB of memory. 18 times a second it checks that sector 1 holds its counter and
# the stamp of its boot, and writes the next counter. The BIOS's writes are synchronous. If the disk or the memory is
# not as the guest left it, the guest prints "!" and writes the stamp to sector 2.
#
# It prints "B" at boot, obeys the power button, and echoes its serial input, of which it obeys the latest letter:
#   d  change and check 32 MiB of memory without pause
#   i  ignore the power button
#   o  power off
#   s  change and check 384 KiB, without ever flushing the TLB, until the next letter
	.code16
	.set buffer, 0x8000
	.set serial, 0x3f8
	.set acpi, 0x600

	xor %ax, %ax
	mov %ax, %ds
	mov %ax, %ss
	mov $0x7c00, %sp
	mov $acpi+2, %dx	# enable the power button
	mov $0x100, %ax
	out %ax, %dx
	call read
	mov buffer, %eax
	mov %eax, counter
	rdtsc
	or $1, %al
	mov %eax, stamp
	mov $'B', %al
	call print

round:	incl counter
	call write
	sti
	mov $1, %ah		# the BIOS turns serial input into keys
	int $0x16
	jz 1f
	xor %ah, %ah
	int $0x16
	mov %al, mode
	call print
1:	cmpb $'o', mode
	je off
	cmpb $'s', mode
	je spin
	cmpb $'d', mode
	je dirty
	sti
	hlt
	cmpb $'i', mode
	je check
button:	mov $acpi, %dx
	in %dx, %ax
	test $0x100, %ax
	jnz off
check:	call read
	mov counter, %eax
	cmp buffer, %eax
	jne bad
	mov stamp, %eax
	cmp buffer+4, %eax
	je round
bad:	mov $'!', %al
	call print
	incb sector
	call write
	decb sector
	jmp round

off:	mov $acpi+4, %dx
	mov $0x2000, %ax
	out %ax, %dx
	jmp off

dirty:	cli			# let %fs reach all memory
	lgdt table
	mov %cr0, %eax
	inc %ax
	mov %eax, %cr0
	mov $8, %bx
	mov %bx, %fs
	dec %ax
	mov %eax, %cr0
	mov pass, %eax
	incl pass
	mov $2<<20, %ebx
1:	cmp %fs:(%ebx), %eax
	jne bad
	incl %fs:(%ebx)
	add $4096, %ebx
	cmp $34<<20, %ebx
	jb 1b
	jmp button

spin:	cli
	movb $0, mode
	mov $serial+5, %dx
1:	mov $0x1000, %bx
	mov spins, %eax
	incl spins
2:	mov %bx, %fs
	cmp %fs:0, %eax
	jne bad
	incl %fs:0
	inc %bh
	cmp $0x70, %bh
	jb 2b
	in %dx, %al
	test $1, %al
	jz 1b
	jmp check

print:	mov $serial, %dx
	out %al, %dx
	ret

write:	mov counter, %eax
	mov %eax, buffer
	mov stamp, %eax
	mov %eax, buffer+4
	mov $0x4300, %ax
	jmp disk
read:	mov $0x4200, %ax
disk:	pusha
	movw $1, request+2
	mov $request, %si
	mov $0x80, %dl
	int $0x13
	popa
	jc disk
	ret

request: .word 16, 1, buffer, 0
sector:	.quad 1
table:	.word 15
	.long table
	.word 0
	.quad 0x00cf92000000ffff
counter: .long 0
stamp:	.long 0
pass:	.long 0
spins:	.long 0
mode:	.byte 0
	.org 510
	.word 0xaa55
