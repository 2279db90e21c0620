"""What each script does as a program: it submits its workflow, and makes its calls."""

from meshflow import Client


def main(flow, calls):
    with Client() as client:
        print(client.submit(flow).result())
        calls(client)
        print("calls are right")
