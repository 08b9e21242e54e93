"""`python -m oarlock.cli`: runs the command line when the `oarlock` script is not on the PATH."""

from oarlock.cli import main

main()
