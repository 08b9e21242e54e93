"""`python -m oarlock`: runs the command line when the `oarlock` script is not on the PATH."""

from oarlock.cli import main

if __name__ == "__main__":
    main()
