module quorate.invalid/ports

go 1.26.0
