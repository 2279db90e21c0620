import io

import astropy.units as u
import checking
import numpy as np
from astropy import constants
from astropy.coordinates import SkyCoord
from astropy.io import fits
from astropy.modeling import fitting, models
from astropy.table import QTable
from astropy.utils import data

from meshflow import task, workflow

data.conf.allow_internet = False
CENTRE = SkyCoord(10 * u.deg, 20 * u.deg)


@u.quantity_input
def frequency(wavelength: u.nm) -> u.THz:
    return constants.c / wavelength


@task
def catalogue():
    return QTable({"place": SkyCoord([10, 10] * u.deg, [21, 23] * u.deg), "line": [500, 1000] * u.nm})


@task
def image():
    return fits.PrimaryHDU(np.ones((300, 300), ">f4"), fits.Header({"EXPTIME": 30}))


@task
def line(stars):
    return fitting.LinearLSQFitter()(models.Linear1D(), [0, 1], stars["place"].separation(CENTRE).deg)


@task
def check(stars, model, unit):
    assert u.allclose(frequency(stars["line"]), [599.585, 299.792] * u.THz, rtol=1e-5)
    assert np.isclose(model(2), 5)
    unit.writeto(file := io.BytesIO())
    file.seek(0)
    assert (fits.getdata(file).sum(), unit.header["EXPTIME"]) == (90_000, 30)
    print("checked")
    return "run is right"


@workflow
def flow():
    stars = catalogue()
    return check(stars, line(stars), image())


def calls(client):
    assert client.submit(frequency, 500 * u.nm).result() == frequency(500 * u.nm)
    assert client.submit(catalogue.function).result()["line"].unit == u.nm


if __name__ == "__main__":
    checking.main(flow, calls)
