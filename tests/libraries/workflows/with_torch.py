import checking
import torch
import torch.backends.cudnn as cudnn
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, Dataset

from meshflow import task, workflow

DEVICE = torch.device("cpu")
DTYPE = torch.float32
WEIGHTS = torch.tensor([2.0, -1.0])
aten = torch.ops.aten


class Line(Dataset):
    def __init__(self, points):
        self.points = points

    def __len__(self):
        return len(self.points)

    def __getitem__(self, index):
        return self.points[index], (self.points[index] @ WEIGHTS + 0.5).reshape(1)


class Double(torch.autograd.Function):
    @staticmethod
    def forward(context, x):
        return 2 * x

    @staticmethod
    def backward(context, gradient):
        return 2 * gradient


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(2, 1)

    def forward(self, x):
        return Double.apply(self.layer(x))


@torch.no_grad()
def predict(net, point):
    return round(net.eval()(point.to(DEVICE, DTYPE)).item(), 2)


@torch.compile(backend="eager")
def shifted(x):
    return x + 1


@task
def points():
    return Line(torch.randn(64, 2, generator=torch.Generator().manual_seed(1)))


@task
def train(worker_count, data):
    cudnn.benchmark = False
    net = Net()
    optimizer = torch.optim.SGD(net.parameters(), lr=0.05)
    loader = DataLoader(data, batch_size=8, shuffle=True, num_workers=worker_count, persistent_workers=worker_count > 0)
    for _ in range(10):
        for x, y in loader:
            optimizer.zero_grad()
            F.mse_loss(net(x), y).backward()
            optimizer.step()
    return net


@task
def large():
    return {
        "frames": torch.ones(1000, 1000),
        "half": torch.ones(3, dtype=torch.bfloat16),
        "sparse": torch.eye(3).to_sparse(),
    }


@task
def check(nets, tensors):
    assert all(isinstance(net, Net) for net in nets)
    assert [predict(net, torch.ones(2)) for net in nets] == [1.5, 1.5]
    assert aten.add(tensors["frames"].add_(1), 1).sum() == 3e6
    assert (shifted(tensors["half"]).dtype, tensors["sparse"].sum()) == (torch.bfloat16, 3)
    print("checked")
    return "run is right"


@workflow
def flow():
    return check(train.map([0, 2], data=points()), large())


def calls(client):
    net = client.submit(train.function, 0, client.submit(points.function))
    assert client.submit(predict, net, torch.ones(2)).result() == 1.5
    assert isinstance(net.result(), Net)
    assert torch.equal(client.submit(torch.neg, torch.ones(500_000)).result(), -torch.ones(500_000))


if __name__ == "__main__":
    checking.main(flow, calls)
