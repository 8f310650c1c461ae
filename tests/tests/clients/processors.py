"""Stands in for /proc/stat: two processors that are idle, and busy as long as the file exists whose name is the second argument.

The first argument is the file that is written. Its length never changes, so a reader sees whole numbers.
"""

import os
import sys
import time

output, switch = sys.argv[1:]
ticks = {"busy": 1000, "idle": 1000}
# More than a second has, so that the processors look busy to a reader who is late now and then.
TICKS = 400
before = time.monotonic()
file = os.open(output, os.O_WRONLY | os.O_CREAT, 0o644)
while True:
    now = time.monotonic()
    ticks["busy" if os.path.exists(switch) else "idle"] += (now - before) * TICKS
    before = now
    numbers = "{busy:015.0f} 0 0 {idle:015.0f} 0 0 0 0 0 0".format(**ticks)
    total = "{:015.0f} 0 0 {:015.0f} 0 0 0 0 0 0".format(2 * ticks["busy"], 2 * ticks["idle"])
    text = f"cpu  {total}\ncpu0 {numbers}\ncpu1 {numbers}\nbtime 1700000000\n"
    os.pwrite(file, text.encode(), 0)
    time.sleep(0.2)
