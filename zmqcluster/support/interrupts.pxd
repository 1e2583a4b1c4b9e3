# It has no C types. This file only has interrupts.py compiled.
