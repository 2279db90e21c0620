import io

import checking
import matplotlib
import matplotlib.pyplot as plt
from matplotlib.colors import LogNorm

from meshflow import task, workflow

matplotlib.use("Agg")
COLOURS = plt.get_cmap("viridis")


@task
def draw(height):
    plt.plot([0, height], color=COLOURS(0.5))
    plt.imshow([[1, 10]], norm=LogNorm(), cmap=COLOURS)
    plt.title(f"$h = {height}$")
    return plt.gcf()


def png(figure):
    figure.savefig(file := io.BytesIO(), format="png")
    return file.getvalue()


@task
def check(figures):
    assert [[line.get_ydata()[1] for line in each.axes[0].lines] for each in figures] == [[1], [2], [3], [4]]
    assert len({png(each) for each in figures}) == 4
    print("checked")
    return "run is right"


@workflow
def flow():
    return check(draw.map([1, 2, 3, 4]))


def calls(client):
    figure, axes = plt.subplots()
    axes.bar(["a", "b"], [1, 2])
    assert client.submit(png, figure).result() == png(figure)


if __name__ == "__main__":
    checking.main(flow, calls)
